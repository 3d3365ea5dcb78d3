#include "storage/shared/segments/segment_files.h"

#include <algorithm>
#include <string>
#include <utility>

#include "base/system/prng.h"
#include "storage/format/object_hints.h"

namespace terrace {
namespace {

SegmentId random_segment_id() {
  uint64_t id = 0;
  secure_random(std::as_writable_bytes(std::span(&id, 1)));
  return SegmentId{id};
}

/// Adds the object to the index, and returns its encoded header.
std::vector<std::byte> add_member(const SegmentObject& object, SegmentIndex* index) {
  const uint64_t logical_bytes = total_bytes(object.header.sections);
  const SharedName name{index->name.tags.ns, object.header.key,
                        SharedGeneration::of(index->name.published_s, logical_bytes)};
  const ObjectHeader header = shared_header_of(object.header, name);
  const StoredSizes sizes = stored_sizes(header);
  const RetentionRecord kept = hints_of(header).kept.value_or(RetentionRecord());
  const bool has_times = kept.saved_s != 0 && (index->members.empty() || index->saved_s != 0);
  index->saved_s = has_times ? std::max(index->saved_s, kept.saved_s) : 0;
  index->members.push_back(
      {.key = header.key,
       .logical_bytes = static_cast<uint32_t>(logical_bytes),
       .header_bytes = static_cast<uint32_t>(sizes.header_bytes),
       .data_bytes = static_cast<uint32_t>(sizes.stored_bytes - sizes.header_bytes),
       .expires_s = kept.expires_s,
       .position = object.position});
  std::vector<std::byte> encoded(sizes.header_bytes);
  encode(header, encoded);
  return encoded;
}

/// From the medium itself, because the first read may have been damaged on its way.
StatusOr<SegmentIndex> read_index_again(SharedMedium* medium, const SegmentName& name) {
  TERRACE_ASSIGN_OR_RETURN(const std::unique_ptr<SharedBytes> file,
                           medium->open(segment_path(name)));
  file->forget();
  std::string head(std::min(segment_head_bytes(name.objects), file->size()), '\0');
  TERRACE_RETURN_IF_ERROR(file->read(0, std::as_writable_bytes(std::span(head))));
  return decode_segment_head(head, name);
}

StatusOr<SegmentRecord> record_of(SharedMedium* medium, const SegmentName& name,
                                  const std::string& head, const SharedRequest& read,
                                  const SharedRequest& markers) {
  if (read.result.code() != StatusCode::kOutOfRange) TERRACE_RETURN_IF_ERROR(read.result);
  TERRACE_RETURN_IF_ERROR(markers.result);
  StatusOr<SegmentIndex> index = decode_segment_head(head, name);
  if (!index.ok()) index = read_index_again(medium, name);
  if (!index.ok()) return index.status();
  return SegmentRecord{.index = std::make_shared<const SegmentIndex>(std::move(*index)),
                       .erased = erased_members(markers.names)};
}

/// A purge can overwrite the files in a directory's trash, but nothing in a bucket.
Status trash_segment(SharedMedium* medium, const SegmentName& name) {
  const std::string path = segment_path(name);
  if (medium->copies()) return medium->remove(path);
  Status moved = medium->move(path, segment_aside_path(kSharedTrash, name));
  return moved.code() == StatusCode::kResourceExhausted ? medium->remove(path) : moved;
}

StatusOr<SegmentRecord> remove_file(SharedMedium* medium, const SegmentName& name, EmptyFile how) {
  Status gone = how == EmptyFile::quarantined ? quarantine_segment(medium, name)
                                              : trash_segment(medium, name);
  if (gone.ok() || gone.code() == StatusCode::kNotFound) {
    gone = medium->settle(segment_folder(name.tags.ns));
  }
  if (gone.code() == StatusCode::kNotFound) gone = medium->check_mounted();
  if (!gone.ok()) return gone;
  return SegmentRecord{.is_removed = true};
}
}  // namespace

Status write_segment(SharedMedium* medium, const SegmentTags& tags, bool is_durable,
                     std::span<const SegmentObject* const> objects,
                     std::shared_ptr<const SegmentIndex>* index) {
  SegmentIndex made;
  made.name = {tags, random_segment_id(), static_cast<uint32_t>(unix_seconds()),
               static_cast<uint32_t>(objects.size())};
  made.is_durable = is_durable;
  std::vector<std::vector<std::byte>> headers;
  headers.reserve(objects.size());
  std::vector<iovec> pieces(1);  // the first one is the index
  for (const SegmentObject* const object : objects) {
    std::vector<std::byte>& header = headers.emplace_back(add_member(*object, &made));
    pieces.push_back({header.data(), header.size()});
    pieces.insert(pieces.end(), object->data.begin(), object->data.end());
  }
  made.place_members();
  std::string head = encode_segment_head(made);
  pieces.front() = {head.data(), head.size()};
  *index = std::make_shared<const SegmentIndex>(std::move(made));
  return medium->publish(segment_path((*index)->name), pieces);
}

std::vector<StatusOr<SegmentRecord>> read_segment_records(SharedMedium* medium,
                                                          std::span<const SegmentName> names) {
  std::vector<std::string> heads(names.size());
  std::vector<SharedRequest> requests;
  for (size_t i = 0; i < names.size(); ++i) {
    heads[i].resize(segment_head_bytes(names[i].objects));
    const iovec into{heads[i].data(), heads[i].size()};
    requests.push_back({SharedRequest::Kind::read, segment_path(names[i]), 0, {into}});
    requests.push_back({SharedRequest::Kind::list, erased_folder(names[i].id)});
  }
  medium->run(requests);
  std::vector<StatusOr<SegmentRecord>> records;
  records.reserve(names.size());
  for (size_t i = 0; i < names.size(); ++i) {
    records.push_back(record_of(medium, names[i], heads[i], requests[2 * i], requests[2 * i + 1]));
  }
  return records;
}

StatusOr<SegmentRecord> erase_members(SharedMedium* medium, const SegmentIndex& index,
                                      const std::vector<uint32_t>& members, EmptyFile empty) {
  const SegmentName& name = index.name;
  if (members.size() >= name.objects) return remove_file(medium, name, empty);
  const std::string folder = erased_folder(name.id);
  TERRACE_ASSIGN_OR_RETURN(const std::vector<std::string> markers,
                           medium->list(folder, SharedRequest::kNamesMax));
  SegmentRecord change{.erased = erased_members(markers)};
  change.merge({.erased = members});
  if (change.erased.size() >= name.objects) return remove_file(medium, name, empty);
  for (const std::string& marker : erased_markers(members)) {
    Status made = medium->create(folder + "/" + marker, "-");
    const bool is_full = made.code() == StatusCode::kResourceExhausted;
    if (is_full && !index.is_durable) return remove_file(medium, name, EmptyFile::removed);
    // Another node may have died before it synced the folder.
    if (made.code() == StatusCode::kAlreadyExists) made = medium->settle(folder);
    TERRACE_RETURN_IF_ERROR(std::move(made));
  }
  return change;
}

Status quarantine_segment(SharedMedium* medium, const SegmentName& name) {
  return move_to_quarantine(medium, segment_path(name),
                            segment_aside_path(kSharedQuarantine, name));
}

Status move_to_quarantine(SharedMedium* medium, const std::string& from, const std::string& to) {
  TERRACE_RETURN_IF_ERROR(medium->move(from, to));
  // If the medium copies, the file has a new age already.
  if (!medium->copies()) (void)medium->touch(to);
  return ok_status();
}

StatusOr<std::vector<SegmentName>> SegmentListing::next() {
  if (pages_ == nullptr) {
    TERRACE_ASSIGN_OR_RETURN(pages_, medium_->list_pages(segment_folder(ns_)));
  }
  const StatusOr<std::vector<std::string>> page = pages_->next();
  if (!page.ok()) {
    pages_.reset();
    return page.status();
  }
  std::vector<SegmentName> names;
  for (const std::string& text : *page) {
    const std::optional<SegmentName> name = parse_segment_name(ns_, text);
    if (name) names.push_back(*name);
    if (!name) ++foreign_;
  }
  return names;
}
}  // namespace terrace
