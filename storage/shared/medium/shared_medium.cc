#include "storage/shared/medium/shared_medium.h"

#include <algorithm>
#include <utility>

#include "base/limits.h"

namespace terrace {
namespace {

Status run_one(SharedMedium* medium, SharedRequest* request) {
  switch (request->kind) {
    case SharedRequest::Kind::read: {
      TERRACE_ASSIGN_OR_RETURN(const std::unique_ptr<SharedBytes> file,
                               medium->open(request->name));
      return file->read_pieces(request->offset, request->into);
    }
    case SharedRequest::Kind::list: {
      TERRACE_ASSIGN_OR_RETURN(request->names,
                               medium->list(request->name, SharedRequest::kNamesMax));
      return ok_status();
    }
    case SharedRequest::Kind::remove:
      return medium->remove(request->name);
    case SharedRequest::Kind::destroy:
      return medium->destroy(request->name);
  }
  return StatusCode::kInternal;
}
}  // namespace

uint64_t bytes_of(std::span<const iovec> pieces) {
  uint64_t bytes = 0;
  for (const iovec& piece : pieces) bytes += piece.iov_len;
  return bytes;
}

void SharedMedium::run(std::span<SharedRequest> requests) {
  for (SharedRequest& request : requests) {
    request.result = run_one(this, &request);
    if (request.result.code() != StatusCode::kNotFound) continue;
    if (Status mounted = check_mounted(); !mounted.ok()) request.result = std::move(mounted);
  }
}

const char* name_of(SharedShortage shortage) {
  static constexpr const char* kNames[] = {"nothing", "files", "bytes", "quota"};
  return kNames[static_cast<size_t>(shortage)];
}

Status SharedBytes::read_pieces(uint64_t offset, std::span<const iovec> into) {
  for (const iovec& piece : into) {
    std::span<std::byte> left(static_cast<std::byte*>(piece.iov_base), piece.iov_len);
    while (!left.empty()) {
      const std::span<std::byte> part = left.first(std::min<size_t>(left.size(), kMiB));
      TERRACE_RETURN_IF_ERROR(read(offset, part));
      offset += part.size();
      left = left.subspan(part.size());
    }
  }
  return ok_status();
}

StatusOr<std::vector<SharedMedium::Listed>> SharedMedium::list_facts(const std::string& folder,
                                                                     size_t max) {
  TERRACE_ASSIGN_OR_RETURN(std::vector<std::string> names, list(folder, max));
  std::vector<Listed> out;
  out.reserve(names.size());
  for (std::string& name : names) out.push_back({std::move(name), std::nullopt});
  return out;
}
}  // namespace terrace
