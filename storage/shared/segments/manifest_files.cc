#include "storage/shared/segments/manifest_files.h"

#include <algorithm>
#include <memory>
#include <set>
#include <string>
#include <utility>

#include "base/system/prng.h"

namespace terrace {
namespace {

constexpr int kManifestRoundsMax = 8;  // each follows a compaction by another node

/// From the medium itself, because the first read may have been damaged on its way.
StatusOr<Manifest> read_manifest_again(SharedMedium* medium, const ManifestName& name) {
  TERRACE_ASSIGN_OR_RETURN(const std::unique_ptr<SharedBytes> file,
                           medium->open(manifest_path(name)));
  file->forget();
  std::string bytes(std::min(name.bytes, file->size()), '\0');
  TERRACE_RETURN_IF_ERROR(file->read(0, std::as_writable_bytes(std::span(bytes))));
  return decode_manifest(bytes);
}

StatusOr<Manifest> manifest_of(SharedMedium* medium, const ManifestName& name,
                               std::string_view bytes, const Status& read) {
  const bool may_be_damaged =
      read.code() == StatusCode::kOutOfRange || read.code() == StatusCode::kDataLoss;
  if (!read.ok() && !may_be_damaged) return read;
  StatusOr<Manifest> manifest = decode_manifest(bytes);
  if (!manifest.ok()) manifest = read_manifest_again(medium, name);
  if (manifest.status().code() != StatusCode::kDataLoss) return manifest;
  (void)medium->remove(manifest_path(name));  // otherwise the next reader does it
  return error(StatusCode::kDataLoss,
               manifest_path(name) + " is damaged: " + manifest.status().message());
}
}  // namespace

StatusOr<ManifestName> write_manifest(SharedMedium* medium, const Manifest& manifest) {
  std::string bytes = encode_manifest(manifest);
  if (bytes.size() > kManifestBytesMax) {
    return error(StatusCode::kResourceExhausted,
                 "a manifest would have " + std::to_string(bytes.size()) + " bytes, the limit is " +
                     std::to_string(kManifestBytesMax) + ": lower shared_bytes_max");
  }
  ManifestName name{.bytes = bytes.size()};
  secure_random(std::as_writable_bytes(std::span(&name.id, 1)));
  const iovec piece{bytes.data(), bytes.size()};
  TERRACE_RETURN_IF_ERROR(medium->publish(manifest_path(name), {&piece, 1}));
  return name;
}

StatusOr<std::vector<ManifestName>> list_manifests(SharedMedium* medium) {
  TERRACE_ASSIGN_OR_RETURN(const std::vector<std::string> texts,
                           medium->list(kSharedManifests, SharedRequest::kNamesMax));
  std::vector<ManifestName> names;
  for (const std::string& text : texts) {
    if (const std::optional<ManifestName> name = parse_manifest_name(text)) names.push_back(*name);
  }
  std::ranges::sort(names);
  return names;
}

std::vector<StatusOr<Manifest>> read_manifests(SharedMedium* medium,
                                               std::span<const ManifestName> names) {
  std::vector<std::string> bytes(names.size());
  std::vector<SharedRequest> requests;
  for (size_t i = 0; i < names.size(); ++i) {
    bytes[i].resize(names[i].bytes);
    const iovec into{bytes[i].data(), bytes[i].size()};
    requests.push_back({SharedRequest::Kind::read, manifest_path(names[i]), 0, {into}});
  }
  medium->run(requests);
  std::vector<StatusOr<Manifest>> manifests;
  manifests.reserve(names.size());
  for (size_t i = 0; i < names.size(); ++i) {
    const std::string read = std::move(bytes[i]);
    manifests.push_back(manifest_of(medium, names[i], read, requests[i].result));
  }
  return manifests;
}

StatusOr<Manifest> read_all_manifests(SharedMedium* medium) {
  Manifest all;
  std::set<ManifestName> seen;
  for (int round = 0; round < kManifestRoundsMax; ++round) {
    TERRACE_ASSIGN_OR_RETURN(std::vector<ManifestName> names, list_manifests(medium));
    std::erase_if(names, [&seen](const ManifestName& name) { return !seen.insert(name).second; });
    bool was_compacted = false;
    for (const StatusOr<Manifest>& manifest : read_manifests(medium, names)) {
      if (manifest.ok()) merge_into(&all, *manifest);
      if (manifest.status().code() == StatusCode::kDeadlineExceeded) return manifest.status();
      was_compacted |= manifest.status().code() == StatusCode::kNotFound;
    }
    if (!was_compacted) break;
  }
  return all;
}

Status compact_manifests(SharedMedium* medium, std::span<const ManifestName> inputs, bool is_all) {
  Manifest merged;
  std::vector<SharedRequest> removals;
  Status unread;
  const std::vector<StatusOr<Manifest>> manifests = read_manifests(medium, inputs);
  for (size_t i = 0; i < inputs.size(); ++i) {
    unread.update(manifests[i].status());
    if (!manifests[i].ok()) continue;
    merge_into(&merged, *manifests[i]);
    removals.push_back({SharedRequest::Kind::remove, manifest_path(inputs[i])});
  }
  if (removals.size() < 2) return unread;
  if (is_all && unread.ok()) {
    std::erase_if(merged, [](const auto& each) { return each.second.index == nullptr; });
  }
  TERRACE_RETURN_IF_ERROR(write_manifest(medium, merged).status());
  // The largest go first. They have the oldest files, whose removals the small ones report.
  std::ranges::reverse(removals);
  medium->run(removals);
  for (const SharedRequest& removal : removals) {
    if (removal.result.code() != StatusCode::kNotFound) unread.update(removal.result);
  }
  return unread;
}

uint64_t bytes_of_manifests(std::span<const ManifestName> names) {
  uint64_t bytes = 0;
  for (const ManifestName& name : names) bytes += name.bytes;
  return bytes;
}
}  // namespace terrace
