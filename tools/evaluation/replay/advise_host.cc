#include "tools/evaluation/replay/advise_host.h"

#include <algorithm>
#include <cstdio>
#include <optional>
#include <string>

#include "tools/cli/output.h"

namespace terrace {
namespace {
constexpr double kRatedYears = 5;  // for which vendors state the drive writes per day

struct HostAnswer {
  HostFigures with_node;
  HostFigures gpus_alone;
  // Nullopt: the host writes to no drive.
  std::optional<double> drive_writes_per_day{};
  std::optional<double> drive_years{};
};

HostAnswer answer_of(const HostQuestion& question, std::span<const UserSession> sessions,
                     Progress* progress) {
  const auto served_by = [&](const SimulatedHost& host, uint64_t searches_done) {
    const auto simulate = [&](uint32_t users) {
      progress->show(searches_done, "simulating " + human_count(users) + " users");
      return simulate_host(sessions, host, users, question.percentile, question.seed);
    };
    return most_users(simulate, question.goal_s);
  };
  SimulatedHost without_node = question.host;
  without_node.dram_bytes = 0;
  without_node.nvme_bytes = 0;
  HostAnswer answer{served_by(question.host, 0), served_by(without_node, 1)};
  if (answer.with_node.users == 0 || answer.with_node.nvme_bytes_per_day == 0) return answer;
  const double writes = answer.with_node.nvme_bytes_per_day / question.host.nvme_bytes;
  answer.drive_writes_per_day = writes;
  answer.drive_years = kRatedYears * question.rated_drive_writes_per_day / writes;
  return answer;
}

Json json_of_host(const HostFigures& figures) {
  return {{"users", figures.users},
          {"first_token_s", figures.first_token_s},
          {"tokens_per_s", figures.tokens_per_s},
          {"hit_share", figures.hit_share}};
}

Json json_of_answer(const HostQuestion& question, const HostAnswer& answer) {
  Json host = json_of_host(answer.with_node);
  host["nvme_written_bytes_per_day"] = static_cast<uint64_t>(answer.with_node.nvme_bytes_per_day);
  host["drive_writes_per_day"] = answer.drive_years ? Json(*answer.drive_writes_per_day) : Json();
  host["drive_years"] = answer.drive_years ? Json(*answer.drive_years) : Json();
  return {
      {"command", "advise"},       {"ok", true},   {"goal_reached", answer.with_node.users > 0},
      {"goal_s", question.goal_s}, {"host", host}, {"no_cache", json_of_host(answer.gpus_alone)}};
}

void print_answer(const HostQuestion& question, const HostAnswer& answer) {
  const std::string percentile = fixed(question.percentile, 1) + "% of answers begin within, s";
  Table table({"", "users", percentile, "tokens/s", "hit tokens"});
  const auto add = [&table](const std::string& name, const HostFigures& figures) {
    const std::string at_least = figures.users == kHostUsersMax ? "at least " : "";
    table.add({name, at_least + human_count(figures.users), fixed(figures.first_token_s, 2),
               human_count(static_cast<uint64_t>(figures.tokens_per_s)),
               fixed(100 * figures.hit_share, 1) + "%"});
  };
  add("this host", answer.with_node);
  add("its GPUs alone", answer.gpus_alone);
  std::fputs(table.text().c_str(), stdout);
  if (answer.with_node.users == 0) {
    std::printf("\nEven one user misses the goal of %s s. Raise --goal.\n",
                fixed(question.goal_s, 3).c_str());
  }
  if (!answer.drive_years) return;
  std::printf(
      "\nAt this load all day, the node writes %s a day. That is %s drive writes a day,\n"
      "so drives that are rated for %s last %s years.\n",
      human_bytes(static_cast<uint64_t>(answer.with_node.nvme_bytes_per_day)).c_str(),
      fixed(*answer.drive_writes_per_day, 1).c_str(),
      fixed(question.rated_drive_writes_per_day, 1).c_str(), fixed(*answer.drive_years, 2).c_str());
}

Status check_sizes(const SimulatedHost& host, std::span<const UserSession> sessions) {
  const double gpu_bytes = gpu_bytes_min(sessions, host);
  if (host.gpu_bytes < gpu_bytes) {
    return error(StatusCode::kInvalidArgument,
                 "the longest prompt and its answer need an --engine-memory of " +
                     human_bytes(static_cast<uint64_t>(gpu_bytes)) + "; or lower --context");
  }
  const double block_bytes = host.block_tokens * host.model.kv_bytes_per_token;
  if (host.dram_bytes >= block_bytes && (host.nvme_bytes == 0 || host.nvme_bytes >= block_bytes)) {
    return ok_status();
  }
  return error(StatusCode::kInvalidArgument, "--host-dram and --host-nvme must hold a block of " +
                                                 human_bytes(static_cast<uint64_t>(block_bytes)) +
                                                 "; give a unit, as in 128GiB");
}
}  // namespace

Option HostQuestion::add_to(Command command) {
  const Option asks =
      command
          .add_size("--host-dram", &host.dram_bytes,
                    "DRAM of the node of one engine. Finds the users that they serve, not sizes")
          .range(1.0, 1e15);
  details = {
      command.add_size("--host-nvme", &host.nvme_bytes, "With --host-dram: the drives of that node")
          .range(0.0, 1e18),
      command
          .add_option("--drive-endurance", &rated_drive_writes_per_day,
                      "With --host-nvme: the drive writes a day that the vendor states for 5 years")
          .range(1e-3, 1e3)
          .show_default(),
      command
          .add_option("--context", &host.context_tokens,
                      "With --host-dram: tokens of a prompt at most")
          .range(uint64_t{1}, uint64_t{1} << 32)
          .show_default(),
      command
          .add_duration("--weights-time", &host.weights_s,
                        "With --host-dram: the time in which an iteration reads the weights")
          .range(1e-3, 1e3)
          .show_default(),
      command
          .add_size("--memory-bandwidth", &host.memory_bytes_per_s,
                    "With --host-dram: bytes a second that the GPUs of the engine read together")
          .range(1e6, 1e18)
          .show_default()};
  return asks;
}

Status HostQuestion::check() const {
  if (host.dram_bytes > 0 || std::ranges::none_of(details, &Option::given)) return ok_status();
  return error(StatusCode::kInvalidArgument,
               "--host-nvme, --drive-endurance, --context, --weights-time and --memory-bandwidth "
               "need --host-dram");
}

int advise_host(const HostQuestion& question, const LoadedTrace& trace, const Globals& globals) {
  const std::vector<UserSession> sessions = sessions_of(trace.requests);
  const Status sizes = check_sizes(question.host, sessions);
  if (!sizes.ok()) return report_failure(globals, "advise", sizes);
  HostAnswer answer;
  {
    Progress progress("advise", 2, !globals.json);
    answer = answer_of(question, sessions, &progress);
  }
  globals.json ? print_json(json_of_answer(question, answer)) : print_answer(question, answer);
  return answer.with_node.users > 0 ? kExitOk : kExitNo;
}
}  // namespace terrace
