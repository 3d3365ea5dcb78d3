// Measures the ceiling of RDMA on this machine with ib_write_bw of the package perftest: writes of
// 1 MiB between two processes on the same port. Blocking.
#pragma once
#include <cstdint>
#include <string>
#include <string_view>

#include "base/clock.h"
#include "base/status.h"
#include "tools/evaluation/bench/math.h"

namespace terrace {

class Perftest {
 public:
  Perftest() = default;
  /// Selects the first RDMA device of this machine. kUnavailable: there is none.
  static StatusOr<Perftest> find();
  /// Writes for about `duration`; the first call does 128 writes. Both processes poll all the time,
  /// so their CPU time is not the cost of the transfer. kUnavailable: perftest is not installed, or
  /// gave no figure in several attempts.
  StatusOr<Figure> write_for(Nanos duration);
  const std::string& device() const { return device_; }

 private:
  Perftest(std::string device, uint32_t gid) : device_(std::move(device)), gid_(gid) {}
  StatusOr<double> attempt(uint64_t writes) const;
  std::string device_;
  uint32_t gid_ = 0;
  double gb_per_s_ = 0;  // of the last call; 0: none yet
};

/// Returns the GB/s (1e9 bytes) for writes of 1 MiB from the program's output. kInvalidArgument:
/// there is no such line, or its figure is impossible because the program's clock failed.
StatusOr<double> parse_perftest(std::string_view text);
/// Returns the index of a port's first GID that is an IPv4 address, because these are routed
/// everywhere, else 0. `gid_directory` has a text file for each GID, named by its index.
uint32_t choose_gid(const std::string& gid_directory);
}  // namespace terrace
