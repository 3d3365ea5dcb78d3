#include "client/pool/acquire.h"

#include <algorithm>

#include "base/limits.h"
#include "client/ops/op_observer.h"

namespace terrace {
namespace {

constexpr size_t kViewPartsMax = 8, kRingPartsMax = 64;
constexpr size_t kNvmePartsMax = 3;  // each takes DRAM of the node from other objects
constexpr uint64_t kRangedChunkBytesMin = 2 * kMiB;
constexpr Nanos kHbmPause = seconds(1);

/// Each cold part comes right after its hot part. That tells the node whose it is.
template <class Visit>
void for_objects(LoadPart* part, const Visit& visit) {
  for (ChunkRead& read : part->reads) {
    visit(read, read.first);
    if (read.cold) visit(read, *read.cold);
  }
}

/// Views of hot and cold parts need room too: see Placement.
uint64_t room_for(const ChunkRead& read, const ObjectRead& object, LoadStep step) {
  return read.coded || !is_view(step) ? object.proof.bytes + object.data.bytes : 0;
}

/// Empty: the part reads whole objects, or other bytes of each.
ByteRange range_of_views(const LoadPart& part) {
  const bool whole = part.range.bytes == part.batch->shape->bytes();
  return whole || std::ranges::any_of(part.reads, &ChunkRead::coded) ? ByteRange() : part.range;
}

bool is_expected(const ObjectView& view, const ChunkRead& read, const ObjectRead& object,
                 const ObjectShape& shape) {
  if (view.object_bytes != 0) {
    uint64_t end = view.offset;
    for (const ViewedSection& section : view.sections) end += section.spec.bytes;
    return !read.coded && view.object_bytes == object.object_bytes &&
           view.offset <= object.data.offset && end >= object.data.end();
  }
  if (read.coded)
    return view.sections.size() == 1 && view.sections[0].spec.bytes == object.object_bytes;
  return std::ranges::equal(view.sections, shape.sections, {}, &ViewedSection::spec);
}
}  // namespace

uint64_t ring_bytes_of(const ChunkRead& read, LoadStep step) {
  return room_for(read, read.first, step) + (read.cold ? room_for(read, *read.cold, step) : 0);
}

bool Acquirer::has_room(LoadStep step, uint64_t ring_bytes) const {
  if (step == LoadStep::nvme_view && (nvme_parts_ >= kNvmePartsMax || nvme_room_taken_))
    return false;
  const bool allowed = is_view(step) ? view_parts_ < kViewPartsMax && !view_quota_full_
                                     : ring_parts_ < kRingPartsMax;
  return allowed && (ring_bytes == 0 || ring_->has_room(ring_bytes));
}

void Acquirer::begin(LoadPart* part, uint64_t ring_bytes) {
  ++(is_view(part->step) ? view_parts_ : ring_parts_);
  if (part->step == LoadStep::nvme_view) ++nvme_parts_;
  part->released_before = released_;
  if (part->step == LoadStep::hbm_view && reads_dram_ && (!reads_hbm_ || hbm_is_paused()))
    part->step = LoadStep::dram_view;
  if (ring_bytes == 0) return;
  // One slot for the whole part: parts do not shrink to the gaps that others leave.
  std::span<std::byte> rest = part->slot = ring_->take(ring_bytes);
  // One request uses one kind of memory. A CPU reads what LoadStep::read_heads fetches.
  const bool mirrored =
      part->step == LoadStep::ring && ring_->in_mirror(ring_->mirrored(rest)) &&
      submitter_->source_reaches_device(part->reads[0].first.key, part->batch->place);
  for_objects(part, [&](const ChunkRead& read, ObjectRead& object) {
    object.slot = rest.first(room_for(read, object, part->step));
    object.fetched = mirrored ? ring_->mirrored(object.slot) : object.slot;
    rest = rest.subspan(object.slot.size());
  });
}

StatusOr<OpId> Acquirer::request(LoadPart* part, const OpOptions& given,
                                 std::atomic<uint64_t>* arrived) const {
  const NamespaceId ns = part->batch->ns;
  if (part->step != LoadStep::ring && part->step != LoadStep::read_heads) {
    std::vector<ChunkKey> keys;
    for_objects(
        part, [&keys](const ChunkRead&, const ObjectRead& object) { keys.push_back(object.key); });
    if (is_view(part->step))
      return submitter_->view(ns, keys, given, tier_of_view(part->step), range_of_views(*part));
    LookupOptions options{given};
    options.uncounted = true;
    return submitter_->lookup(ns, keys, options);
  }
  std::vector<Fragment> fragments;
  fragments.reserve(4 * part->reads.size());  // the items point into it
  std::vector<FetchItem> items;
  for_objects(part, [&](const ChunkRead&, const ObjectRead& object) {
    const size_t first = fragments.size();
    const ByteRange proof = object.proof, data = object.data;
    if (proof.bytes > 0)
      fragments.push_back(ring_->fragment(proof.offset, object.fetched.first(proof.bytes)));
    if (data.bytes > 0)
      fragments.push_back(ring_->fragment(data.offset, object.fetched.last(data.bytes)));
    items.push_back({object.key, std::span(fragments).subspan(first)});
  });
  FetchOptions options{given};
  options.uncounted = part->counted || part->range.offset > 0 || part->step == LoadStep::read_heads;
  options.by_object = true;
  options.bytes_arrived = arrived;
  return submitter_->fetch(ns, items, options, part->redirection);
}

bool Acquirer::leave_mirror(LoadPart* part, const Completion& answer) const {
  if (!ring_->in_mirror(part->reads[0].first.fetched)) return false;
  if (std::ranges::count(answer.key_codes, StatusCode::kFailedPrecondition) == 0) return false;
  for_objects(part, [](const ChunkRead&, ObjectRead& object) { object.fetched = object.slot; });
  return true;
}

void Acquirer::answered(LoadPart* part) {
  size_t next = 0;
  for_objects(part, [&](const ChunkRead&, ObjectRead& object) {
    object.code = key_code(part->answer, next++);
  });
  if (is_view(part->step)) check_views(part);
}

void Acquirer::check_views(LoadPart* part) {
  // A hot part alone does not count. Its chunk would ask again for ever if the quota holds no pair.
  part->viewed =
      static_cast<uint64_t>(std::ranges::count_if(part->reads, [](const ChunkRead& read) {
        return read.first.code == StatusCode::kOk &&
               (!read.cold || read.cold->code == StatusCode::kOk);
      }));
  viewed_ += part->viewed;
  mappings_.update();
  size_t next = 0;
  bool refused = false;
  for_objects(part, [&](const ChunkRead& read, ObjectRead& object) {
    const size_t index = next++;
    refused |= object.code == StatusCode::kResourceExhausted;
    if (object.code != StatusCode::kOk) return;
    object.view = &part->answer.views[index];
    if (!is_expected(*object.view, read, object, *part->batch->shape) ||
        !mappings_.readable(*object.view)) {
      object.code = StatusCode::kFailedPrecondition;
    }
  });
  if (part->step == LoadStep::hbm_view) {
    if (part->viewed == 0) hbm_again_ = clock_.now() + kHbmPause;
  } else if (refused && viewed_ > part->released_before) {
    // This client had views while the node answered.
    part->waits_for_quota = true;
    view_quota_full_ = viewed_ > released_;
  } else if (refused && part->step == LoadStep::nvme_view && nvme_parts_ > 1) {
    // The node may still be reading other parts of this client into that room.
    part->waits_for_quota = nvme_room_taken_ = true;
  }
}

std::optional<LoadStep> Acquirer::next_source(const LoadPart& part, const ChunkRead& read) const {
  if (!is_view(part.step) || read.code == StatusCode::kNotFound ||
      read.code == StatusCode::kDeadlineExceeded)
    return std::nullopt;
  if (read.code == StatusCode::kOk) {
    // Only now, after the device has read the views, does their validity mean anything.
    const bool valid =
        views_->valid(read.first.view->id) && (!read.cold || views_->valid(read.cold->view->id));
    return valid ? std::nullopt : std::optional(LoadStep::ring);
  }
  if (part.step == LoadStep::hbm_view) return reads_dram_ ? LoadStep::dram_view : LoadStep::ring;
  if (part.waits_for_quota && read.code == StatusCode::kResourceExhausted) return part.step;
  const auto not_in_dram = [](const ObjectRead& object) {
    return object.view == nullptr && object.code == StatusCode::kFailedPrecondition;
  };
  // A pass needs two ranges of a hot or a cold part, and a view has only one. The fetches of a
  // small chunk's passes share their reads.
  const uint64_t bytes = part.batch->shape->bytes();
  const bool viewable = part.range.bytes == bytes || (!read.coded && bytes >= kRangedChunkBytesMin);
  const bool on_nvme = not_in_dram(read.first) || (read.cold && not_in_dram(*read.cold));
  return part.step == LoadStep::dram_view && viewable && on_nvme ? LoadStep::nvme_view
                                                                 : LoadStep::ring;
}

void Acquirer::release(const LoadPart& part) {
  --(is_view(part.step) ? view_parts_ : ring_parts_);
  if (part.step == LoadStep::nvme_view) --nvme_parts_;
  if (!part.slot.empty()) ring_->give_back(part.slot);
  std::vector<ViewId> views(part.answer.views.size());
  std::ranges::transform(part.answer.views, views.begin(), &ObjectView::id);
  submitter_->release_views(views);
  released_ += part.viewed;
  if (part.viewed > 0) view_quota_full_ = false;
  if (part.viewed > 0 || nvme_parts_ == 0) nvme_room_taken_ = false;
}
}  // namespace terrace
