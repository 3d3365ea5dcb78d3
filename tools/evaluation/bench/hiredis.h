// A Redis client as programs use it: through hiredis, Debian's client library, which returns each
// value in newly allocated memory. Blocking; single-threaded.
#pragma once
#include <cstdint>
#include <memory>
#include <span>
#include <string>

#include "base/clock.h"
#include "base/status.h"

struct redisContext;

namespace terrace {

class HiredisClient {
 public:
  /// kUnavailable: no server listens at this port.
  static StatusOr<HiredisClient> connect(uint16_t port);
  HiredisClient(HiredisClient&&) noexcept;
  HiredisClient& operator=(HiredisClient&&) noexcept;
  ~HiredisClient();

  struct Work {
    size_t values = 0;
    size_t value_bytes = 0;
    uint32_t in_flight = 4;
    Nanos duration{0};
  };
  /// GETs the values "v0", "v1", ... repeatedly and pipelined, and copies value i to offset i *
  /// value_bytes of `into`. Returns the number of bytes, and in `elapsed` the duration.
  StatusOr<uint64_t> fetch(const Work& work, std::span<std::byte> into, Nanos* elapsed);

 private:
  struct Close {
    void operator()(redisContext* context) const;
  };
  explicit HiredisClient(redisContext* context) : context_(context) {}
  std::unique_ptr<redisContext, Close> context_;
};
}  // namespace terrace
