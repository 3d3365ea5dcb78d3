#include "storage/shared/segment_writer.h"

#include <algorithm>

#include "storage/format/object_hints.h"

namespace terrace {
namespace {
// The puts of one save arrive within milliseconds.
constexpr Nanos kPutGapMax = milliseconds(3);
constexpr Nanos kPutWaitMax = milliseconds(20);
constexpr uint64_t kDurableFileBytes = 16 * kMiB;  // then the next file is written beside it
constexpr uint32_t kExpiryPeriodS = 600;
}  // namespace

SharedFailure failure_of(const Status& why) {
  switch (why.code()) {
    case StatusCode::kNotFound:
      return SharedFailure::absent;
    case StatusCode::kDataLoss:
      return SharedFailure::damaged;
    case StatusCode::kDeadlineExceeded:
      return SharedFailure::late;
    case StatusCode::kResourceExhausted:
      return SharedFailure::no_space;
    case StatusCode::kFailedPrecondition:
      return SharedFailure::unknown;
    default:
      return SharedFailure::failed;
  }
}

Status erased_meanwhile() {
  return error(StatusCode::kAborted, "put: the key was erased meanwhile: try again");
}

struct SegmentWriter::File {
  struct Item {
    SegmentObject object;
    std::shared_ptr<Erased> erased;
  };
  FileKey key;
  std::vector<Item> items;
  std::vector<std::shared_ptr<void>> holds;
  uint64_t bytes = 0;
  Nanos opened{0};
  Nanos due{0};
  // The thread sets these.
  std::vector<Status> checks;  // by item
  SegmentRecord record;
  SharedShortage shortage = SharedShortage::none;

  bool is_durable() const { return key.priority == SharedPriority::foreground; }

  /// Each prompt in its order, because puts end in any order.
  void sort_by_prompt() {
    using Rank = std::pair<size_t, uint32_t>;  // the prompt's first item, then the depth
    std::unordered_map<uint64_t, uint64_t> before;
    for (const Item& item : items) before[item.object.position.unit] = item.object.position.before;
    std::unordered_map<uint64_t, Rank> ranks{{0, {items.size(), 0}}};
    std::vector<uint64_t> path;
    for (size_t i = 0; i < items.size(); ++i) {
      uint64_t unit = items[i].object.position.unit;
      for (; before.contains(unit) && ranks.try_emplace(unit, i, 0).second; unit = before[unit]) {
        path.push_back(unit);
      }
      Rank rank = unit != 0 && ranks.contains(unit) ? ranks[unit] : Rank{i, 0};
      for (; !path.empty(); path.pop_back()) ranks[path.back()] = {rank.first, ++rank.second};
    }
    std::ranges::stable_sort(items, {},
                             [&](const Item& item) { return ranks.at(item.object.position.unit); });
  }

  /// On a thread of the tier.
  Status write(SharedMedium* medium, const std::function<Status()>& prepare) {
    std::vector<const SegmentObject*> objects;
    std::vector<const Erased*> erased;
    for (const Item& item : items) {
      const SegmentObject& object = item.object;
      checks.push_back(*item.erased ? erased_meanwhile()
                                    : verify_units(object.header, object.data));
      if (!checks.back().ok()) continue;
      objects.push_back(&object);
      erased.push_back(item.erased.get());
    }
    if (objects.empty()) return ok_status();
    Status done = prepare();
    if (done.ok()) done = write_segment(medium, key.tags, is_durable(), objects, &record.index);
    if (done.code() == StatusCode::kResourceExhausted) shortage = medium->shortage(bytes);
    std::vector<uint32_t> members;
    for (uint32_t member = 0; member < erased.size(); ++member) {
      if (*erased[member]) members.push_back(member);
    }
    if (members.empty() || record.index == nullptr) return done;
    // After a call that hung, only this thread knows that the copies exist.
    const auto change = erase_members(medium, *record.index, members, EmptyFile::removed);
    if (change.ok() && !change->is_removed) record.merge(*change);
    const bool took_others = change.ok() && change->is_removed;
    return done.ok() && took_others ? erased_meanwhile() : done;
  }
};

void SegmentWriter::add(SharedSource source, const SegmentTags& tags, SharedPriority priority) {
  const auto [it, is_new] = publishing_.try_emplace({source.ns, source.object.header.key});
  Publishing& publishing = it->second;
  const bool is_durable = priority == SharedPriority::foreground;
  if (!is_new && is_durable && !publishing.is_durable) {
    publishing.following.emplace_back(std::move(source), tags);
    return;
  }
  publishing.waiting.push_back(std::move(source.then));
  if (!is_new) return;
  publishing.is_durable = is_durable;
  publishing.erased = std::make_shared<Erased>(false);
  publishing.purge_stamp = tags.purge_stamp;
  const uint32_t expires_s =
      hints_of(source.object.header).kept.value_or(RetentionRecord()).expires_s;
  const FileKey key{priority, source.ns, tags, expires_s / kExpiryPeriodS};
  const Nanos now = parts_.loop->now();
  std::shared_ptr<File>& file = open_files_[key];
  if (file == nullptr) {
    file = std::make_shared<File>();
    file->key = key;
    file->opened = now;
  }
  file->bytes += bytes_of(source.object.data);
  file->due = std::min(now + kPutGapMax, file->opened + kPutWaitMax);
  file->holds.insert(file->holds.end(), source.holds.begin(), source.holds.end());
  file->items.push_back({std::move(source.object), publishing.erased});
  const bool is_large = file->is_durable() && file->bytes >= kDurableFileBytes;
  if (is_large || file->items.size() == kSegmentObjectsMax) {
    return send(open_files_.extract(key).mapped());
  }
  if (file->is_durable() && !timer_.armed()) parts_.loop->arm(&timer_, file->due);
}

void SegmentWriter::send_background() {
  for (auto it = open_files_.begin(); it != open_files_.end();) {
    if (it->second->is_durable()) {
      ++it;
    } else {
      send(open_files_.extract(it++).mapped());
    }
  }
}

void SegmentWriter::send_due() {
  Nanos next = Nanos::max();
  for (auto it = open_files_.begin(); it != open_files_.end();) {
    if (it->second->due > parts_.loop->now()) {
      next = std::min(next, (it++)->second->due);
    } else {
      send(open_files_.extract(it++).mapped());
    }
  }
  if (next != Nanos::max()) parts_.loop->arm(&timer_, next);
}

void SegmentWriter::send(const std::shared_ptr<File>& file) {
  if (file->is_durable()) file->sort_by_prompt();
  SharedCall call;
  call.priority = file->key.priority;
  call.bytes = file->bytes;
  call.holds = std::move(file->holds);
  call.work = [file, medium = parts_.medium, prepare = parts_.preparation(file->key.ns)] {
    return file->write(medium.get(), prepare);
  };
  call.then = [this, file](const Status& result) { written(file, result); };
  const Status started = parts_.calls->start(std::move(call));
  if (started.ok()) return;
  parts_.later([this, file, started] {
    const bool is_busy = started.code() == StatusCode::kResourceExhausted;
    const SharedFailure reason = is_busy ? SharedFailure::busy : SharedFailure::fenced;
    parts_.metrics->shared.publish_failures[static_cast<size_t>(reason)].add(file->items.size());
    for (const File::Item& item : file->items) end({file->key.ns, item.object.header.key}, started);
  });
}

void SegmentWriter::written(const std::shared_ptr<File>& file, const Status& result) {
  const bool is_late = result.code() == StatusCode::kDeadlineExceeded;
  if (is_late) {  // the file may still appear. Then a sweep adds it to the manifests
    std::erase_if(late_, [](const auto& each) { return each.second.expired(); });
    for (const File::Item& item : file->items) {
      late_.emplace(ObjectName{file->key.ns, item.object.header.key}, item.erased);
    }
  } else if (file->shortage != SharedShortage::none) {
    parts_.on_refusal(file->shortage);
  }
  if (!result.ok() || file->record.index == nullptr) return end_all(*file, result);
  const Manifest change{{file->record.index->name.id, file->record}};
  const auto announce = [this, file, change](const Status& named) {
    parts_.reader->apply(change);
    if (named.ok()) count_file(*file);
    end_all(*file, named);
  };
  parts_.manifests->add(change);
  // Other nodes must find a durable object once its put has ended.
  if (file->is_durable()) return parts_.manifests->flush(announce);
  announce(ok_status());
}

void SegmentWriter::end_all(const File& file, const Status& result) {
  for (size_t i = 0; i < file.items.size(); ++i) {
    const ObjectName name{file.key.ns, file.items[i].object.header.key};
    const Status& its = result.ok() ? file.checks[i] : result;
    if (!its.ok() && its.code() != StatusCode::kAborted) {
      parts_.metrics->shared.publish_failures[static_cast<size_t>(failure_of(its))].add();
      log_.warning("event=shared_publish key={} error=\"{}\"", name.key, its);
    }
    end(name, its);
  }
}

void SegmentWriter::count_file(const File& file) {
  const SegmentIndex& index = *file.record.index;
  StoreMetrics& metrics = *parts_.metrics;
  const auto took = std::chrono::duration_cast<microseconds>(parts_.loop->now() - file.opened);
  for (const SegmentMember& member : index.members) {
    metrics.writes[kShared].add();
    metrics.write_bytes[kShared].add(member.logical_bytes);
    metrics.write_latency[kShared].record_us(static_cast<uint64_t>(took.count()));
    metrics.bytes_verified.add(member.logical_bytes);
    metrics.shared.publishes.add();
    metrics.shared.publish_bytes.add(member.data_bytes);
  }
  metrics.shared.files_written.add();
  log_.over();
  parts_.on_file(index.file_bytes());
}

void SegmentWriter::end(const ObjectName& name, const Status& result) {
  Publishing state = std::move(publishing_.extract(name).mapped());
  const bool is_damaged = result.code() == StatusCode::kDataLoss;
  // After an erase no caller may keep the object, whatever else went wrong.
  const Status first = *state.erased && !is_damaged ? erased_meanwhile() : result;
  // Only the source of the first caller was damaged, so the others can try again.
  const Status others =
      is_damaged ? error(StatusCode::kAborted, "another copy was damaged: try again") : first;
  for (auto& [source, tags] : state.following) {
    if (*state.erased) {
      source.then(erased_meanwhile());
    } else {
      add(std::move(source), tags, SharedPriority::foreground);
    }
  }
  if (first.ok()) parts_.on_object(name);
  for (size_t i = 0; i < state.waiting.size(); ++i) state.waiting[i](i == 0 ? first : others);
  for (const Task& erase : state.erases) erase();
}

bool SegmentWriter::is_publishing_durably(const ObjectName& name) const {
  const auto it = publishing_.find(name);
  return it != publishing_.end() && it->second.is_durable;
}

bool SegmentWriter::publishes_before(NamespaceId ns, uint64_t purge_number) const {
  return std::ranges::any_of(publishing_, [&](const auto& each) {
    return each.first.ns == ns && each.second.purge_stamp < purge_number;
  });
}

void SegmentWriter::abort(const ObjectName& name, Task then) {
  for (auto [late, end] = late_.equal_range(name); late != end; ++late) {
    if (const std::shared_ptr<Erased> erased = late->second.lock()) *erased = true;
  }
  const auto it = publishing_.find(name);
  if (it == publishing_.end()) return then();
  *it->second.erased = true;
  it->second.erases.push_back(std::move(then));
}
}  // namespace terrace
