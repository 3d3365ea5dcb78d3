#include "storage/shared/segments/range_reads.h"

#include <algorithm>
#include <list>
#include <map>
#include <memory>
#include <utility>

#include "storage/shared/segments/aligned_reads.h"

namespace terrace {
namespace {

constexpr uint64_t kGapBufferBytes = 256 * kKiB;

/// The memory for one request: the headers, and a buffer for the bytes between the copies.
class RangeMemory {
 public:
  explicit RangeMemory(RangeRead* range) : copies_(range->copies), heads_(copies_.size()) {
    for (size_t i = 0; i < copies_.size(); ++i) {
      heads_[i].resize(copies_[i].place.bytes - bytes_of(copies_[i].data));
    }
  }
  /// For the first `count` copies.
  std::vector<iovec> pieces(size_t count) {
    std::vector<iovec> all;
    uint64_t at = copies_.front().place.offset;
    for (size_t i = 0; i < count; ++i) {
      const CopyRead& copy = copies_[i];
      while (at < copy.place.offset) {
        gap_.resize(kGapBufferBytes);
        all.push_back({gap_.data(), std::min(kGapBufferBytes, copy.place.offset - at)});
        at += all.back().iov_len;
      }
      all.push_back({heads_[i].data(), heads_[i].size()});
      all.insert(all.end(), copy.data.begin(), copy.data.end());
      at += copy.place.bytes;
    }
    return all;
  }

  /// Sets the results of the copies after the first read.
  void finish(SharedMedium* medium, const Status& read) {
    const bool is_short = read.code() == StatusCode::kOutOfRange;
    if (!read.ok() && !is_short) return fail(read);
    if (is_short || !verify(copies_.size())) {
      if (const Status again = read_again(medium); !again.ok()) fail(again);
    }
  }

 private:
  void fail(const Status& why) {
    for (CopyRead& copy : copies_) copy.result = of_medium(why);
  }

  /// False: one of the first `count` copies seems damaged.
  bool verify(size_t count) {
    bool is_intact = true;
    for (size_t i = 0; i < count; ++i) {
      copies_[i].result = verify_copy(heads_[i], &copies_[i]);
      is_intact &= copies_[i].result.code() != StatusCode::kDataLoss;
    }
    return is_intact;
  }

  static Status verify_copy(std::span<const std::byte> head, CopyRead* copy) {
    TERRACE_ASSIGN_OR_RETURN(SharedHeader found,
                             check_shared_header(head, copy->place, copy->place.bytes));
    const Status units = verify_units(found.header, copy->data);
    if (!units.ok()) return damaged_copy(copy->place, units.message());
    copy->header = std::move(found.header);
    return ok_status();
  }

  /// From the medium itself, because the damage may have occurred on the way or in a cache.
  Status read_again(SharedMedium* medium) {
    const SharedPlace& first = copies_.front().place;
    TERRACE_ASSIGN_OR_RETURN(const std::unique_ptr<SharedBytes> file, medium->open(first.path));
    file->forget();
    size_t whole = 0;
    for (CopyRead& copy : copies_) {
      if (copy.place.offset + copy.place.bytes <= file->size()) {
        ++whole;
      } else {
        copy.result = damaged_copy(copy.place, "the file ends at " + std::to_string(file->size()));
      }
    }
    if (whole == 0) return ok_status();
    TERRACE_RETURN_IF_ERROR(file->read_pieces(first.offset, pieces(whole)));
    verify(whole);
    return ok_status();
  }

  std::vector<CopyRead>& copies_;
  std::vector<std::vector<std::byte>> heads_;
  std::vector<std::byte> gap_;
};

/// The requests from `first_read` on are reads. Those that have exchanged bytes fail together.
void run_aligned(SharedMedium* medium, std::span<SharedRequest> requests, size_t first_read) {
  std::vector<size_t> joined;  // each with the request before it
  for (size_t i = first_read + 1; i < requests.size(); ++i) {
    if (align_border(&requests[i - 1], &requests[i], kRangeBytes)) joined.push_back(i);
  }
  medium->run(requests);
  for (const size_t i : joined) requests[i].result.update(requests[i - 1].result);
  std::ranges::reverse(joined);
  for (const size_t i : joined) requests[i - 1].result.update(requests[i].result);
}

void apply_markers(const SharedRequest& markers, RangeRead* range) {
  const std::vector<uint32_t> erased = erased_members(markers.names);
  for (CopyRead& copy : range->copies) {
    copy.is_erased = std::ranges::binary_search(erased, copy.member);
    if (copy.is_erased) copy.result = error(StatusCode::kNotFound, "it is erased");
    if (!markers.result.ok()) copy.result = of_medium(markers.result);
  }
}
}  // namespace

MemberRange range_of_member(const SegmentIndex& index, uint32_t member, uint64_t range_bytes) {
  const std::vector<SegmentMember>& members = index.members;
  const uint64_t begin = members.front().offset;
  const uint64_t bytes = index.file_bytes() - begin;
  const uint64_t ranges = std::max<uint64_t>(1, bytes / range_bytes);
  const uint64_t bytes_each = (bytes + ranges - 1) / ranges;
  const auto number_of = [=](const SegmentMember& each) {
    return (each.offset - begin) / bytes_each;
  };
  const uint64_t number = number_of(members[member]);
  const auto first = std::ranges::lower_bound(members, number, {}, number_of);
  const auto end = std::ranges::upper_bound(members, number, {}, number_of);
  return {static_cast<uint32_t>(first - members.begin()),
          static_cast<uint32_t>(end - members.begin())};
}

void read_ranges(SharedMedium* medium, std::span<RangeRead> ranges) {
  // The markers come first, because a sweep removes them after their file.
  std::vector<SharedRequest> requests;
  std::map<SegmentId, size_t> request_of_markers;
  for (const RangeRead& range : ranges) {
    if (range.segment && request_of_markers.try_emplace(*range.segment, requests.size()).second) {
      requests.push_back({SharedRequest::Kind::list, erased_folder(*range.segment)});
    }
  }
  size_t next_read = requests.size();
  std::list<RangeMemory> memories;
  for (RangeRead& range : ranges) {
    const SharedPlace& first = range.copies.front().place;
    requests.push_back({SharedRequest::Kind::read, first.path, first.offset,
                        memories.emplace_back(&range).pieces(range.copies.size())});
  }
  run_aligned(medium, requests, next_read);
  for (RangeMemory& memory : memories) memory.finish(medium, requests[next_read++].result);
  for (RangeRead& range : ranges) {
    if (range.segment) apply_markers(requests[request_of_markers.at(*range.segment)], &range);
  }
}
}  // namespace terrace
