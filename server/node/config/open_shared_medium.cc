#include "server/node/config/open_shared_medium.h"

#include <future>
#include <string>
#include <thread>
#include <utility>

#include "base/system/log.h"
#include "base/system/text_file.h"
#include "base/system/thread_name.h"
#include "storage/shared/medium/file_calls.h"
#include "storage/shared/medium/shared_directory.h"
#include "storage/shared/s3/s3_medium.h"

namespace terrace {
namespace {

/// Whether the error may be temporary.
bool passes(const Status& status) {
  return status.code() == StatusCode::kUnavailable ||
         status.code() == StatusCode::kDeadlineExceeded ||
         status.code() == StatusCode::kResourceExhausted;
}

StatusOr<std::shared_ptr<SharedMedium>> make_medium(const StoreConfig& config, const Clock* clock) {
  if (!config.shared_s3.used()) {
    return std::shared_ptr<SharedMedium>(
        SharedDirectory::make(config.shared_directory, std::make_unique<FileCalls>(), clock));
  }
  if (!config.shared_s3.ca_file.empty()) {  // curl reads it later, and has no limits
    constexpr size_t kCaBytesMax = size_t{4} << 20;
    const Status read =
        read_text_file(config.shared_s3.ca_file, kCaBytesMax, BadLines::keep).status();
    if (read.code() == StatusCode::kInvalidArgument) {
      return error(read.code(), "shared_s3_ca_file " + read.message());
    }
  }
  S3Options options;
  options.config = config.shared_s3;
  options.timeout = config.shared_timeout;
  return open_s3_medium(options, clock);
}
}  // namespace

StatusOr<std::shared_ptr<SharedMedium>> open_shared_medium(const StoreConfig& config,
                                                           const Clock* clock) {
  const char* const kind = config.shared_s3.used() ? "shared_s3" : "shared_directory";
  const std::string& where =
      config.shared_s3.used() ? config.shared_s3.url : config.shared_directory;
  TERRACE_ASSIGN_OR_RETURN(const std::shared_ptr<SharedMedium> medium, make_medium(config, clock));
  // On a separate thread, so that a medium that hangs does not delay the start: the node can serve
  // its other tiers.
  auto answer = std::make_shared<std::promise<std::pair<Status, Status>>>();
  std::future<std::pair<Status, Status>> answered = answer->get_future();
  std::thread([medium, answer] {
    name_this_thread("shared-check");
    Status right = medium->check();
    Status usable = right.ok() ? medium->probe() : right;
    answer->set_value({std::move(right), std::move(usable)});
  }).detach();
  if (answered.wait_for(config.shared_timeout) != std::future_status::ready) {
    log_warning("event={}_hangs path={}", kind, where);
    return medium;
  }
  const auto [right, usable] = answered.get();
  if (!right.ok() && !(config.shared_s3.used() && passes(right))) return right;
  // If the medium cannot be written to, the shared tier fails, but the node starts.
  if (!usable.ok()) log_warning("event={}_unusable error=\"{}\"", kind, usable.to_string());
  return medium;
}
}  // namespace terrace
