// `terrace top`: asks the nodes for their totals again and again, and shows the rates.
#include <poll.h>
#include <sys/ioctl.h>
#include <termios.h>
#include <unistd.h>

#include <algorithm>
#include <cstdio>
#include <memory>
#include <optional>
#include <sstream>

#include "proto/control.grpc.pb.h"
#include "tools/cli/admin_call.h"
#include "tools/cli/commands.h"
#include "tools/cli/fleet/activity.h"
#include "tools/cli/node_round.h"
#include "tools/cli/stop_signal.h"

namespace terrace {
namespace {
constexpr int64_t kTopPatienceMs = 1'000;  // a frozen node delays a report by no more

struct TopArguments {
  double interval_s = 2;
  uint64_t count = 0;  // 0: until stopped
};

/// Shows one report at a time in a terminal. Restores the terminal's settings at its end.
class TopScreen {
 public:
  TopScreen() {
    termios settings{};
    if (::tcgetattr(STDIN_FILENO, &settings) != 0) return;
    before_ = settings;
    settings.c_lflag &= ~static_cast<tcflag_t>(ICANON | ECHO);
    (void)::tcsetattr(STDIN_FILENO, TCSANOW, &settings);
  }
  ~TopScreen() {
    if (before_) (void)::tcsetattr(STDIN_FILENO, TCSANOW, &*before_);
  }
  TopScreen(const TopScreen&) = delete;
  TopScreen& operator=(const TopScreen&) = delete;

  /// 0: unknown.
  static size_t columns() {
    winsize size{};
    return ::ioctl(STDOUT_FILENO, TIOCGWINSZ, &size) == 0 ? size.ws_col : 0;
  }

  static void show(const std::string& report) {
    winsize size{};
    const int rows = ::ioctl(STDOUT_FILENO, TIOCGWINSZ, &size) == 0 ? size.ws_row : 0;
    std::istringstream lines("terrace top: q ends it\n\n" + report);
    std::string out = "\x1b[?7l\x1b[H";  // cuts long lines; begins at the top
    std::string line;
    for (int row = 1; (rows == 0 || row < rows) && std::getline(lines, line); ++row) {
      out += "\x1b[2K" + line + "\n";
    }
    std::printf("%s\x1b[J\x1b[?7h", out.c_str());
  }

  /// As wait_for_stop(), and the key q stops too.
  bool wait(Nanos duration) const {
    constexpr Nanos kKeyPeriod = milliseconds(50);
    for (; duration > Nanos(0) && !wait_for_stop(kKeyPeriod); duration -= kKeyPeriod) {
      pollfd input{STDIN_FILENO, POLLIN, 0};
      char key = 0;
      if (!before_ || ::poll(&input, 1, 0) != 1 || ::read(STDIN_FILENO, &key, 1) != 1) continue;
      if (key == 'q') ask_to_stop();
    }
    return stop_asked();
  }

 private:
  std::optional<termios> before_;  // nullopt: the input is no terminal
};

StatusSample sample_nodes(const Globals& globals, const std::vector<std::string>& nodes) {
  proto::NodeStatusRequest request;
  request.set_activity(true);
  NodeRound round(globals, nodes);
  const auto answers = round.ask<proto::NodeStatusReply>([&](const std::string& node) {
    return admin_call<proto::Admin>(globals, node, request, &proto::Admin::Stub::NodeStatus);
  });
  StatusSample sample(answers.begin(), answers.end());
  sample.insert(round.failures().begin(), round.failures().end());
  return sample;
}

/// Any node that has answered names the members, so the node of --node may fail.
void follow_members(const Globals& globals, const StatusSample& last,
                    std::vector<std::string>* nodes) {
  const auto up = std::ranges::find_if(last, [](const auto& each) { return each.second.ok(); });
  if (globals.scope == Scope::named || up == last.end()) return;
  const StatusOr<ClusterView> view = cluster_view_at(globals, up->first);
  if (!view.ok() || view->members.empty()) return;
  nodes->clear();
  for (const ClusterMember& member : view->members) {
    if (member.state != NodeState::gone) nodes->push_back(member.endpoint);
  }
}

int run_top(const TopArguments& arguments, Globals globals) {
  globals.timeout_ms = std::min(globals.timeout_ms, kTopPatienceMs);
  std::vector<std::string> nodes = NodeRound(globals, Scope::cluster).nodes();
  StatusSample before = sample_nodes(globals, nodes);
  if (std::ranges::none_of(before, [](const auto& each) { return each.second.ok(); })) {
    return report_failure(globals, "top", before.begin()->second.status());
  }
  stop_on_signals();
  std::optional<TopScreen> screen;
  if (!globals.json && ::isatty(STDOUT_FILENO) == 1) {
    screen.emplace();
    TopScreen::show(activity_between({}, before, TopScreen::columns()).text);
  }
  const auto interval =
      std::chrono::round<Nanos>(std::chrono::duration<double>(arguments.interval_s));
  for (uint64_t shown = 0; arguments.count == 0 || shown < arguments.count; ++shown) {
    if (std::fflush(stdout) != 0) return kExitError;
    if (screen ? screen->wait(interval) : wait_for_stop(interval)) break;
    follow_members(globals, before, &nodes);
    StatusSample after = sample_nodes(globals, nodes);
    const ActivityReport report = activity_between(before, after, TopScreen::columns());
    if (screen) {
      TopScreen::show(report.text);
    } else {
      std::printf("%s\n", (globals.json ? report.json.text() : report.text).c_str());
    }
    before = std::move(after);
  }
  return kExitOk;
}
}  // namespace

void add_top(Command app, Invocation* invocation) {
  const Command command =
      app.add_command("top", "Show hits, throughput and latency of nodes and tenants, live");
  const auto arguments = std::make_shared<TopArguments>();
  command.add_duration("--interval", &arguments->interval_s, "Time between reports (default 2s)");
  command.add_option("--count", &arguments->count, "Stop after so many reports");
  command.footer(examples(
      "  terrace top\n"
      "  terrace --node cache-1 --token-file admin.token top    # all tenants\n"
      "  terrace top --interval 10s --count 6 --json            # one object on each line\n"));
  command.when_chosen([command, arguments, invocation] {
    if (arguments->interval_s < 0.1 || arguments->interval_s > 3600) {
      command.refuse("--interval must be from 100ms to 1h");
    }
    invocation->run = [arguments](const Globals& globals) { return run_top(*arguments, globals); };
  });
}
}  // namespace terrace
