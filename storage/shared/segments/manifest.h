// What a manifest says about segment files, and which manifests a compaction merges. Pure
// functions. Format: docs/reference/formats.md, section 5.
//
// Records only add knowledge. So manifests can be merged in any order, and more than once. The
// files and their markers are the truth, from which a sweep repairs the manifests.
#pragma once
#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/limits.h"
#include "storage/shared/segments/segment_format.h"

namespace terrace {

inline constexpr const char* kSharedManifests = "manifests";
/// With more manifests, a node that writes one compacts them.
inline constexpr size_t kManifestsMax = 12;
inline constexpr uint64_t kManifestBytesMax = 2 * kGiB;  // about 30 million objects

struct SegmentRecord {
  /// Null: the file is removed, or the record only reports a change of it.
  std::shared_ptr<const SegmentIndex> index{};
  bool is_removed = false;
  uint32_t used_s = 0;             // of its last use since 1970, if later than its publication
  std::vector<uint32_t> erased{};  // members, sorted

  void merge(const SegmentRecord& other);
  bool has_erased(uint32_t member) const;
  /// The record has an index.
  uint32_t last_use_s() const { return std::max(used_s, index->name.published_s); }
};

using Manifest = std::map<SegmentId, SegmentRecord>;
void merge_into(Manifest* manifest, const Manifest& other);

std::string encode_manifest(const Manifest& manifest);
/// kDataLoss.
StatusOr<Manifest> decode_manifest(std::string_view bytes);

struct ManifestName {
  uint64_t bytes = 0;
  uint64_t id = 0;                                        // random
  auto operator<=>(const ManifestName&) const = default;  // NOLINT(modernize-use-nullptr)
};
std::string manifest_path(const ManifestName& name);
/// Of a name in kSharedManifests. Nullopt: it is no manifest.
std::optional<ManifestName> parse_manifest_name(std::string_view text);

/// The manifests to merge, of those in `sorted`. Empty: there are few enough. A manifest joins
/// only a merge of about its own size, so a record is rewritten a logarithmic number of times.
std::vector<ManifestName> plan_compaction(const std::vector<ManifestName>& sorted);
}  // namespace terrace
