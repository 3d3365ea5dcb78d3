#include "tools/evaluation/bench/socket.h"

#include <arpa/inet.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/socket.h>

#include <algorithm>
#include <atomic>
#include <cerrno>
#include <deque>
#include <thread>

#include "base/limits.h"
#include "base/system/handle.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
constexpr size_t kPieceBytes = kMiB;
constexpr int kPollMs = 100;

/// True if errno says that the socket call transferred nothing and must be repeated.
bool would_block() {
  return errno == EAGAIN || errno == EWOULDBLOCK || errno == EINTR;
}

/// The current piece of a connection, and how much of it was transferred.
struct Position {
  uint64_t piece = 0;
  size_t done = 0;
  bool ended = false;
};

/// The offset of a connection's piece. With n connections, each one carries every n-th piece of the
/// memory. Both ends compute the same sequence.
size_t offset_of(uint64_t piece, size_t connection, size_t connections, size_t memory_bytes) {
  return ((piece * connections + connection) * kPieceBytes) % memory_bytes;
}

/// Waits until a connection that has not ended is ready for `events`.
void wait_for_any(const std::vector<Fd>& sockets, const std::vector<Position>& positions,
                  short events) {
  std::vector<pollfd> polls;
  for (size_t i = 0; i < sockets.size(); ++i) {
    if (!positions[i].ended) polls.push_back({sockets[i].get(), events, 0});
  }
  ::poll(polls.data(), polls.size(), kPollMs);
}

void sleep_for(Nanos time) {
  const timespec pause{time / seconds(1), (time % seconds(1)).count()};
  if (time > Nanos(0)) ::ppoll(nullptr, 0, &pause, nullptr);
}

/// Sleeps while the sender is more than a piece ahead of its rate.
class Pace {
 public:
  explicit Pace(double bytes_per_s_max) : rate_(bytes_per_s_max), begin_(clock_.now()) {}
  void sent(size_t bytes) { bytes_ += static_cast<double>(bytes); }
  void wait() const {
    if (rate_ <= 0) return;
    const double ahead =
        bytes_ - static_cast<double>(kPieceBytes) - rate_ * seconds_of(clock_.now() - begin_);
    sleep_for(Nanos(static_cast<int64_t>(std::min(ahead / rate_, 0.1) * 1e9)));
  }

 private:
  const SystemClock clock_;
  const double rate_;
  const Nanos begin_;
  double bytes_ = 0;
};

/// Sends until `*stop`, then ends every connection after its current piece. Waits only if no
/// connection accepts data, or to limit the rate.
void send_pieces(const std::vector<Fd>& sockets, std::span<const std::byte> from,
                 double bytes_per_s_max, const std::atomic<bool>* stop) {
  std::vector<Position> positions(sockets.size());
  Pace pace(bytes_per_s_max);
  for (size_t open = sockets.size(); open > 0;) {
    pace.wait();
    bool moved = false;
    for (size_t i = 0; i < sockets.size(); ++i) {
      Position& at = positions[i];
      if (at.ended) continue;
      const size_t offset = offset_of(at.piece, i, sockets.size(), from.size());
      const ssize_t n = ::send(sockets[i].get(), from.data() + offset + at.done,
                               kPieceBytes - at.done, MSG_DONTWAIT | MSG_NOSIGNAL);
      if (n < 0 && would_block()) continue;
      moved = true;
      if (n > 0) {
        at.done += static_cast<size_t>(n);
        pace.sent(static_cast<size_t>(n));
      }
      if (at.done == kPieceBytes) at = {at.piece + 1, 0, false};
      if (n < 0 || (at.done == 0 && stop->load(std::memory_order_relaxed))) {
        ::shutdown(sockets[i].get(), SHUT_WR);
        at.ended = true;
        --open;
      }
    }
    if (!moved) wait_for_any(sockets, positions, POLLOUT);
  }
}

/// Receives until every connection has ended. Returns the number of bytes.
uint64_t receive_pieces(const std::vector<Fd>& sockets, std::span<std::byte> into,
                        Latencies* gaps) {
  const SystemClock clock;
  uint64_t total = 0;
  Nanos last = clock.now();
  std::vector<Position> positions(sockets.size());
  for (size_t open = sockets.size(); open > 0;) {
    bool moved = false;
    for (size_t i = 0; i < sockets.size(); ++i) {
      Position& at = positions[i];
      if (at.ended) continue;
      const size_t offset = offset_of(at.piece, i, sockets.size(), into.size());
      const ssize_t n = ::recv(sockets[i].get(), into.data() + offset + at.done,
                               kPieceBytes - at.done, MSG_DONTWAIT);
      if (n < 0 && would_block()) continue;
      moved = true;
      if (n <= 0) {
        at.ended = true;
        --open;
        continue;
      }
      total += static_cast<uint64_t>(n);
      at.done += static_cast<size_t>(n);
      if (at.done < kPieceBytes) continue;
      at = {at.piece + 1, 0, false};
      if (gaps == nullptr) continue;
      const Nanos now = clock.now();
      gaps->record(now - last);
      last = now;
    }
    if (!moved) wait_for_any(sockets, positions, POLLIN);
  }
  return total;
}

/// Sends (`out`) or receives exactly `bytes`. False: the connection ended.
bool transfer(int fd, std::byte* memory, size_t bytes, bool out) {
  for (size_t done = 0; done < bytes;) {
    const ssize_t n = out ? ::send(fd, memory + done, bytes - done, MSG_DONTWAIT | MSG_NOSIGNAL)
                          : ::recv(fd, memory + done, bytes - done, MSG_DONTWAIT);
    if (n == 0 || (n < 0 && !would_block())) return false;
    if (n > 0) {
      done += static_cast<size_t>(n);
      continue;
    }
    pollfd poll{fd, static_cast<short>(out ? POLLOUT : POLLIN), 0};
    ::poll(&poll, 1, kPollMs);
  }
  return true;
}
}  // namespace

StatusOr<SocketPairs> connect_pairs(uint32_t connections) {
  const Fd door(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
  sockaddr_in address{};
  address.sin_family = AF_INET;
  address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  socklen_t length = sizeof(address);
  auto* const raw = reinterpret_cast<sockaddr*>(&address);
  if (!door || ::bind(door.get(), raw, length) != 0 || ::listen(door.get(), 64) != 0 ||
      ::getsockname(door.get(), raw, &length) != 0) {
    return errno_status(errno, "listen on loopback");
  }
  const auto no_delay = [](const Fd& socket) {
    const int one = 1;
    return socket && ::setsockopt(socket.get(), IPPROTO_TCP, TCP_NODELAY, &one, sizeof(one)) == 0;
  };
  SocketPairs pairs;
  for (uint32_t i = 0; i < connections; ++i) {
    const Fd& near = pairs.left.emplace_back(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
    if (!no_delay(near) || ::connect(near.get(), raw, length) != 0 ||
        !no_delay(
            pairs.right.emplace_back(::accept4(door.get(), nullptr, nullptr, SOCK_CLOEXEC)))) {
      return errno_status(errno, "connect on loopback");
    }
  }
  return pairs;
}

StatusOr<Figure> stream_over_sockets(const StreamOptions& options, std::span<const std::byte> from,
                                     std::span<std::byte> into) {
  if (from.size() != into.size() || from.size() % kPieceBytes != 0 || from.empty()) {
    return error(StatusCode::kInvalidArgument, "stream: want equal memories of whole MiB");
  }
  TERRACE_ASSIGN_OR_RETURN(SocketPairs pairs, connect_pairs(options.connections));
  std::atomic<bool> stop{false};
  uint64_t bytes = 0;
  const Stopwatch watch;
  std::thread sender([&] { send_pieces(pairs.left, from, options.bytes_per_s_max, &stop); });
  std::thread receiver([&] { bytes = receive_pieces(pairs.right, into, options.piece_gaps); });
  // This thread only waits, so that it does not disturb the two others.
  for (Nanos left = options.duration; left.count() > 0; left = options.duration - watch.elapsed()) {
    ::poll(nullptr, 0, static_cast<int>(left.count() / 1'000'000) + 1);
  }
  stop = true;
  sender.join();
  receiver.join();
  return watch.figure(bytes);
}

StatusOr<PingPong> ping_pong_over_sockets(const PingPongOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(SocketPairs pairs, connect_pairs(1));
  PingPong result;
  std::thread answering([&] {
    std::vector<std::byte> request(options.request_bytes);
    std::vector<std::byte> reply(options.reply_bytes);
    const int fd = pairs.right.front().get();
    while (transfer(fd, request.data(), request.size(), false) &&
           transfer(fd, reply.data(), reply.size(), true)) {
    }
  });
  std::vector<std::byte> request(options.request_bytes);
  std::vector<std::byte> reply(options.reply_bytes);
  const int fd = pairs.left.front().get();
  std::deque<Nanos> sent;
  const Stopwatch watch;
  Nanos due{0};
  bool good = true;
  while (good && (watch.elapsed() < options.duration || !sent.empty())) {
    while (good && sent.size() < options.depth && watch.elapsed() < options.duration) {
      due += options.interval;
      sent.push_back(options.interval == Nanos(0) ? watch.elapsed() : due);
      sleep_for(sent.back() - watch.elapsed());
      good = transfer(fd, request.data(), request.size(), true);
    }
    if (sent.empty()) break;
    good = good && transfer(fd, reply.data(), reply.size(), false);
    result.latencies.record(watch.elapsed() - sent.front());
    sent.pop_front();
  }
  result.seconds = seconds_of(watch.elapsed());
  result.cpu = watch.cpu();
  ::shutdown(fd, SHUT_RDWR);
  answering.join();
  if (!good) return error(StatusCode::kUnavailable, "ping-pong: the connection ended");
  return result;
}
}  // namespace terrace
