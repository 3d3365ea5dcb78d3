#include "server/node/cluster/checked_file.h"

#include "base/bytes.h"
#include "base/clock.h"
#include "base/limits.h"
#include "base/system/crc32c.h"
#include "base/system/durable_file.h"
#include "base/system/log.h"
#include "base/system/thread_name.h"

namespace terrace {
namespace {
constexpr uint32_t kCheckedFileVersion = 1;
constexpr size_t kCheckedFileBytesMax = 64 * kMiB;
}  // namespace

Status save_checked_file(const std::string& directory, const std::string& name,
                         std::string_view content) {
  if (directory.empty()) return ok_status();
  ByteWriter out;
  out.u32(kCheckedFileVersion);
  out.u32(crc32c(content, crc32c(name)));
  out.raw(content);
  Status saved = write_durably(directory, name, out.take());
  if (!saved.ok()) log_warning("event=file_not_saved file={} error=\"{}\"", name, saved);
  return saved;
}

std::optional<std::string> load_checked_file(const std::string& directory,
                                             const std::string& name) {
  if (directory.empty()) return std::nullopt;
  const std::string path = directory + "/" + name;
  const StatusOr<std::string> bytes = read_whole(path, kCheckedFileBytesMax);
  if (bytes.status().code() == StatusCode::kNotFound) return std::nullopt;
  if (bytes.ok()) {
    ByteReader in(*bytes);
    const uint32_t version = in.u32();
    const uint32_t crc = in.u32();
    const std::string_view content = in.raw(in.left());
    if (in.ok() && version == kCheckedFileVersion && crc == crc32c(content, crc32c(name))) {
      return std::string(content);
    }
  }
  log_warning("event=file_ignored file={} error=\"{}\"", path,
              bytes.ok() ? "it is damaged, or of a newer version" : bytes.status().message());
  return std::nullopt;
}

void CheckedFileSaver::save(std::string content) {
  if (directory_.empty()) return;
  saving_ = std::async(std::launch::async, [this, content = std::move(content),
                                            earlier = std::move(saving_)]() mutable {
    name_this_thread("save-file");
    if (earlier.valid()) earlier.get();
    (void)save_checked_file(directory_, name_, content);
  });
}

bool CheckedFileSaver::busy() const {
  return saving_.valid() && saving_.wait_for(Nanos(0)) != std::future_status::ready;
}
}  // namespace terrace
