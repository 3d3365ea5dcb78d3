// Writes, lists, reads and compacts the manifests in a medium. Blocking, so call these functions on
// a thread of storage/shared/medium/shared_calls.h.
#pragma once
#include <span>
#include <vector>

#include "storage/shared/medium/shared_medium.h"
#include "storage/shared/segments/manifest.h"

namespace terrace {

/// kResourceExhausted also if it has more than kManifestBytesMax.
StatusOr<ManifestName> write_manifest(SharedMedium* medium, const Manifest& manifest);
/// Sorted, so the smallest comes first.
StatusOr<std::vector<ManifestName>> list_manifests(SharedMedium* medium);
/// One result for each name. kNotFound: a compaction has merged it into a new one. kDataLoss: two
/// reads have found it damaged, so this call has removed it. Other errors: those of the medium.
std::vector<StatusOr<Manifest>> read_manifests(SharedMedium* medium,
                                               std::span<const ManifestName> names);
/// The merge of all manifests that can be read. Errors: those of the listing.
StatusOr<Manifest> read_all_manifests(SharedMedium* medium);
/// Replaces the `inputs` by their merge. `is_all`: the medium has no others, so the records of
/// removed files can go. A kill leaves each record in at least one manifest.
Status compact_manifests(SharedMedium* medium, std::span<const ManifestName> inputs, bool is_all);
uint64_t bytes_of_manifests(std::span<const ManifestName> names);
}  // namespace terrace
