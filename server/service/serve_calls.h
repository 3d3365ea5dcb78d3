// The main thread of a program that works on gRPC's threads: the controller, the index service.
#pragma once
#include <sys/resource.h>

#include "base/loop/loop.h"
#include "server/service/server_main.h"
#include "server/service/service_notifier.h"

namespace terrace {

/// Each caller keeps connections open, and the usual soft limit is 1,024 descriptors.
inline void allow_all_descriptors() {
  rlimit limit{};
  if (::getrlimit(RLIMIT_NOFILE, &limit) != 0) return;
  limit.rlim_cur = limit.rlim_max;
  (void)::setrlimit(RLIMIT_NOFILE, &limit);
}

/// Starts the server, prints the ready line, and returns after SIGINT or SIGTERM. For
/// server_main(). Errors as Server::start().
template <class Server, class Config>
Status serve_calls(Config config, char** environment) {
  allow_all_descriptors();
  const SystemClock clock;
  TERRACE_ASSIGN_OR_RETURN(const auto loop, Loop::create({.kind = LoopKind::epoll}, &clock));
  const StopOnSignal signals(loop.get());
  TERRACE_ASSIGN_OR_RETURN(const auto server, Server::start(config));
  // Programs that start a server wait for this line. It contains the ports.
  std::printf("{\"event\":\"ready\",\"control_port\":%u,\"metrics_port\":%u}\n", server->port(),
              server->metrics_port());
  std::fflush(stdout);
  Timer log_timer([&loop, &log_timer] {
    FaultLog::write_due();
    loop->arm(&log_timer, loop->now() + seconds(1));
  });
  loop->arm(&log_timer, loop->now());
  ServiceNotifier notifier(read_systemd_environment(environment), loop.get());
  loop->run();
  notifier.stopping();
  loop->disarm(&log_timer);
  return ok_status();
}
}  // namespace terrace
