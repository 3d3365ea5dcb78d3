// Measures Redis for comparison: Debian's redis-server on loopback, which stores as many bytes as
// the node. The clients receive every byte. Blocking; single-threaded.
#pragma once
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/status.h"
#include "base/system/handle.h"
#include "tools/cli/child_process.h"
#include "tools/evaluation/bench/hiredis.h"
#include "tools/evaluation/bench/math.h"
#include "tools/evaluation/bench/resp.h"

namespace terrace {

struct RedisOptions {
  uint32_t connections = 2;
  uint32_t gets_in_flight = 4;  // over all connections
  size_t value_bytes = size_t{2} << 20;
};

class RedisPeer {
 public:
  /// Starts redis-server and stores `content` in values of value_bytes; its size must be a multiple
  /// of that. kUnavailable: redis-server is not installed or did not answer.
  static StatusOr<RedisPeer> start(const RedisOptions& options, std::span<std::byte> content);
  /// GETs the values repeatedly with a client of the benchmark's own, which receives each value
  /// directly at its offset in `into`. `into` must be as long as the content.
  StatusOr<Figure> fetch_for(Nanos duration, std::span<std::byte> into);
  /// As fetch_for(), but through hiredis and over one connection.
  StatusOr<Figure> fetch_by_hiredis(Nanos duration, std::span<std::byte> into);

 private:
  struct Connection {
    Fd socket;
    RespReader reader;
    std::string unsent;  // requests; the first `sent` bytes are sent
    size_t sent = 0;
    std::vector<size_t> in_flight;  // requested values, oldest first
    bool reading = false;           // `reader` expects a reply
  };
  explicit RedisPeer(const RedisOptions& options) : options_(options) {}
  Status connect(uint16_t port);
  Status store(Connection* connection, size_t value, std::span<std::byte> bytes);
  Status ask(Connection* connection, size_t value);
  Status flush(Connection* connection);
  /// Receives the available bytes, and adds the number of completed values to `values`.
  Status receive(Connection* connection, std::span<std::byte> into, uint64_t* values);

  RedisOptions options_;
  ChildProcess server_;
  std::vector<Connection> connections_;
  std::optional<HiredisClient> hiredis_;
  size_t values_ = 0;
};
}  // namespace terrace
