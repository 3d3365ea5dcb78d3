// Parses Redis replies (RESP2) and puts their payload directly into its destination. The caller
// does the socket calls. Single-threaded.
#pragma once
#include <array>
#include <cstddef>
#include <cstdint>
#include <span>
#include <string>

#include "base/status.h"

namespace terrace {

/// Reads replies one after the other. A reply is a line ("+OK") or a bulk string. The payload of a
/// bulk string is received into the destination without a copy, except for the bytes that arrive
/// together with its header.
///
///   reader.start(destination);
///   while (!reader.done()) { n = recv(fd, reader.room()); status = reader.received(n); }
class RespReader {
 public:
  /// Begins the next reply. A bulk string must be exactly as long as `destination`. If
  /// `destination` is empty, the reply must be a line. Bytes that arrived with the previous reply
  /// may complete this one at once.
  Status start(std::span<std::byte> destination);
  bool done() const { return state_ == State::done; }
  /// The memory for the next bytes. Never empty before the reply is done.
  std::span<std::byte> room();
  /// The caller has received `bytes` into room(). kInvalidArgument: the reply is not RESP, is an
  /// error, is for a missing key, or has an unexpected length. After an error the reader must not
  /// be used any more.
  Status received(size_t bytes);
  /// The first line of the reply, including its type character.
  const std::string& line() const { return line_; }

 private:
  enum class State { line, payload, trailer, done };
  // Small, so that little of a payload is copied, but large enough for a header and "\r
  // ".
  static constexpr size_t kScratchBytes = 64;
  static constexpr size_t kLineBytesMax = 256;

  Status take_scratch();
  Status end_of_line();

  State state_ = State::done;
  std::span<std::byte> destination_;
  size_t filled_ = 0;   // bytes of the destination
  size_t trailer_ = 0;  // bytes of the "\r\n" after the payload
  std::string line_;
  std::array<std::byte, kScratchBytes> scratch_{};
  size_t scratch_begin_ = 0;
  size_t scratch_end_ = 0;
};
}  // namespace terrace
