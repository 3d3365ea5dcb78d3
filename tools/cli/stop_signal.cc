#include "tools/cli/stop_signal.h"

#include <poll.h>

#include <algorithm>
#include <atomic>
#include <csignal>

namespace terrace {
namespace {
std::atomic<bool> asked_to_stop{false};
}  // namespace

void stop_on_signals() {
  struct sigaction action {};
  action.sa_handler = [](int) { ask_to_stop(); };
  action.sa_flags = static_cast<int>(SA_RESTART | SA_RESETHAND);
  for (const int number : {SIGINT, SIGTERM, SIGHUP}) ::sigaction(number, &action, nullptr);
}

void ask_to_stop() {
  asked_to_stop = true;
}

bool stop_asked() {
  return asked_to_stop;
}

bool wait_for_stop(Nanos duration) {
  constexpr Nanos kCheckPeriod = milliseconds(50);  // any thread may get the signal
  const SystemClock clock;
  const Nanos until = clock.now() + duration;
  for (Nanos left = duration; left > Nanos(0) && !stop_asked(); left = until - clock.now()) {
    const auto pause = std::chrono::ceil<milliseconds>(std::min(left, kCheckPeriod));
    (void)::poll(nullptr, 0, static_cast<int>(pause.count()));
  }
  return stop_asked();
}
}  // namespace terrace
