#include "base/system/text_file.h"

#include <fcntl.h>
#include <poll.h>
#include <sys/stat.h>

#include <algorithm>
#include <array>
#include <cerrno>

#include "base/system/handle.h"
#include "base/text/text_decoder.h"

namespace terrace {
namespace {
constexpr int kWriterStartMs = 1'000;     // until a program has opened a named pipe
constexpr int kWriterSilenceMs = 30'000;  // it may ask for a passphrase first

bool becomes_readable(const Fd& file, int timeout_ms) {
  pollfd wanted{file.get(), POLLIN, 0};
  return ::poll(&wanted, 1, timeout_ms) != 0;
}

/// Reads pipes too, because shells pass secrets as <(COMMAND), but never waits without a limit.
StatusOr<std::string> read_bytes(const std::string& path, size_t bytes_max) {
  const auto refuse = [&path](const std::string& why) {
    return error(StatusCode::kInvalidArgument, path + ": " + why);
  };
  const Fd file(::open(path.c_str(), O_RDONLY | O_CLOEXEC | O_NONBLOCK));
  if (!file && errno == ENOENT) return error(StatusCode::kNotFound, path + ": no such file");
  struct stat found {};
  if (!file || ::fstat(file.get(), &found) != 0) return errno_status(errno, path);
  if (S_ISDIR(found.st_mode)) return refuse("is a directory, not a file");
  const bool silent = S_ISFIFO(found.st_mode) && !becomes_readable(file, kWriterStartMs);
  std::string bytes;
  std::array<char, 16384> chunk{};
  while (bytes.size() <= bytes_max) {
    const ssize_t n = ::read(file.get(), chunk.data(), chunk.size());
    if (n > 0) {
      bytes.append(chunk.data(), static_cast<size_t>(n));
    } else if (n == 0) {
      if (silent && bytes.empty()) return refuse("is a pipe to which no program writes");
      return bytes;
    } else if (errno == EAGAIN) {
      if (!becomes_readable(file, kWriterSilenceMs)) return refuse("gave no data for 30 s");
    } else if (errno != EINTR) {
      return errno_status(errno, path);
    }
  }
  return refuse("has more than " + std::to_string(bytes_max) + " bytes");
}
}  // namespace

StatusOr<std::string> read_text_file(const std::string& path, size_t bytes_max,
                                     BadLines bad_lines) {
  TERRACE_ASSIGN_OR_RETURN(const std::string bytes, read_bytes(path, bytes_max));
  const Status unpacked = check_unpacked(bytes);
  if (!unpacked.ok()) return error(unpacked.code(), path + ": " + unpacked.message());
  std::string decoded;
  TextDecoder().decode(bytes, true, &decoded);
  std::string text;
  size_t number = 1;
  for (size_t at = 0; at < decoded.size(); ++number) {
    const size_t end = std::min(decoded.find('\n', at), decoded.size());
    std::string_view line = std::string_view(decoded).substr(at, end - at);
    const Status good = check_text(line);
    if (!good.ok() && bad_lines == BadLines::refuse) {
      return error(good.code(), path + ":" + std::to_string(number) + ": " + good.message());
    }
    if (line.ends_with('\r')) line.remove_suffix(1);
    text += line;
    if (end < decoded.size()) text += '\n';
    at = end + 1;
  }
  return text;
}
}  // namespace terrace
