#include "tools/evaluation/bench/redis.h"

#include <hiredis/hiredis.h>
#include <sys/socket.h>

#include <algorithm>
#include <array>
#include <cstring>

#include "base/limits.h"

namespace terrace {
namespace {
constexpr size_t kValueBytes = 2 * kMiB;
constexpr std::string_view kValueHead = "$2097152\r\n";  // of the reply with such a value
constexpr size_t kGetsInFlight = 4;
constexpr timeval kRedisTimeout{10, 0};

using RedisReply = std::unique_ptr<redisReply, decltype(&freeReplyObject)>;

Status redis_error(const std::string& what) {
  return error(StatusCode::kUnavailable, "redis-server: " + what);
}

Status receive_by_hiredis(redisContext* context, std::byte* into) {
  void* raw = nullptr;
  if (redisGetReply(context, &raw) != REDIS_OK) return redis_error(context->errstr);
  const RedisReply reply(static_cast<redisReply*>(raw), freeReplyObject);
  if (reply->type != REDIS_REPLY_STRING || reply->len != kValueBytes) {
    return redis_error("a value is not what was stored");
  }
  std::memcpy(into, reply->str, kValueBytes);
  return ok_status();
}

/// The length of the reply is known, so one system call puts the value in its place.
Status receive_directly(redisContext* context, std::byte* into) {
  std::string head(kValueHead.size(), '\0');
  std::array<char, 2> line_end{};
  std::array<iovec, 3> parts{
      {{head.data(), head.size()}, {into, kValueBytes}, {line_end.data(), line_end.size()}}};
  msghdr message{};
  message.msg_iov = parts.data();
  message.msg_iovlen = parts.size();
  const auto whole = static_cast<ssize_t>(head.size() + kValueBytes + line_end.size());
  if (::recvmsg(context->fd, &message, MSG_WAITALL) == whole && head == kValueHead) {
    return ok_status();
  }
  return redis_error("a value did not arrive whole");
}
}  // namespace

RedisPeer::RedisPeer(std::span<const std::byte> content, uint32_t connections) {
  status_ = start(content, connections);
}

Status RedisPeer::start(std::span<const std::byte> content, uint32_t connections) {
  if (content.size() % kValueBytes != 0) {
    return redis_error("the working set is not a multiple of its values of 2 MiB");
  }
  TERRACE_ASSIGN_OR_RETURN(const uint16_t port, free_port());
  TERRACE_ASSIGN_OR_RETURN(
      server_, ChildProcess::start({"redis-server", "--port", std::to_string(port), "--bind",
                                    "127.0.0.1", "--save", "", "--appendonly", "no", "--daemonize",
                                    "no", "--dir", "/tmp"}));
  const SystemClock clock;
  const Nanos deadline = clock.now() + seconds(kRedisTimeout.tv_sec);
  while (connections_.size() < connections) {
    const std::shared_ptr<redisContext> context(
        redisConnectWithTimeout("127.0.0.1", port, kRedisTimeout), redisFree);
    if (context && context->err == 0 && redisSetTimeout(context.get(), kRedisTimeout) == REDIS_OK) {
      connections_.push_back(context);
      continue;
    }
    if (!server_.running() && server_.wait() == 127) return redis_error("not installed");
    if (server_.pid() < 0 || clock.now() > deadline) return redis_error("did not start");
    pause_for(milliseconds(20));
  }
  redisContext* const first = connections_.front().get();
  for (size_t value = 0; value < content.size() / kValueBytes; ++value) {
    void* const raw =
        redisCommand(first, "SET v%lu %b", value, &content[value * kValueBytes], kValueBytes);
    const RedisReply reply(static_cast<redisReply*>(raw), freeReplyObject);
    if (!reply) return redis_error(first->errstr);
    if (reply->type == REDIS_REPLY_ERROR) return redis_error(reply->str);
  }
  return ok_status();
}

StatusOr<Figure> RedisPeer::fetch_for(Nanos duration, std::span<std::byte> into,
                                      Receiver receiver) {
  TERRACE_RETURN_IF_ERROR(status_);
  const bool direct = receiver == Receiver::direct;
  const size_t connections = direct ? connections_.size() : 1;
  const size_t in_flight = std::max<size_t>(1, kGetsInFlight / connections) * connections;
  const size_t values = into.size() / kValueBytes;
  const Stopwatch watch(server_.pid());
  size_t asked = 0;
  size_t received = 0;
  for (;; ++received) {
    for (; asked < received + in_flight && watch.elapsed() < duration; ++asked) {
      redisContext* const context = connections_[asked % connections].get();
      int sent = 0;  // always all, because the socket blocks
      if (redisAppendCommand(context, "GET v%lu", asked % values) != REDIS_OK ||
          redisBufferWrite(context, &sent) != REDIS_OK) {
        return status_ = redis_error(context->errstr);
      }
    }
    if (received == asked) return watch.figure(received * kValueBytes);
    redisContext* const context = connections_[received % connections].get();
    std::byte* const place = &into[received % values * kValueBytes];
    // After an error the connections have unread replies, so later calls fail too.
    status_ = direct ? receive_directly(context, place) : receive_by_hiredis(context, place);
    TERRACE_RETURN_IF_ERROR(status_);
  }
}
}  // namespace terrace
