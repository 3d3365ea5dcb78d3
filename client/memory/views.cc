#include "client/memory/views.h"

#include <algorithm>
#include <atomic>
#include <string>
#include <utility>

#include "base/limits.h"
#include "base/system/crc32c.h"
#include "base/system/view_counter.h"

namespace terrace {

std::vector<ViewedSection> Views::Held::sections() const {
  std::vector<ViewedSection> all;
  all.reserve(specs.size());
  auto next = pieces.begin();
  for (const SectionSpec& spec : specs) {
    const auto first = next;
    for (uint64_t bytes = 0; bytes < spec.bytes; ++next) bytes += next->size();
    all.push_back({spec, {first, next}});
  }
  return all;
}

ViewId Views::add(Held held) {
  auto shared = std::make_shared<const Held>(std::move(held));
  const std::lock_guard lock(mutex_);
  record_memory(*shared);
  const uint64_t id = next_++;
  held_[id] = std::move(shared);
  return ViewId{id};
}

void Views::record_memory(const Held& held) {
  const auto holds_bytes = [&held](const ShmMapping& mapping) {
    const std::byte* const begin = mapping.memory().data();
    const std::byte* const end = begin + mapping.memory().size();
    return std::any_of(held.pieces.begin(), held.pieces.end(), [begin, end](const auto& piece) {
      return piece.data() >= begin && piece.data() < end;
    });
  };
  for (const std::shared_ptr<const ShmMapping>& mapping : held.mappings) {
    // The mapping of the view counters has no object bytes, and it changes while the engine reads.
    if (mapped_.contains(mapping) || !holds_bytes(*mapping)) continue;
    mapped_.emplace(mapping, next_memory_++);
    ++memory_version_;
  }
}

void Views::remove_unmapped() const {
  const uint64_t ended = ShmMapping::ended();
  if (std::exchange(mappings_ended_, ended) == ended) return;
  memory_version_ += std::erase_if(mapped_, [](const auto& seen) { return seen.first.expired(); });
}

std::vector<ViewMemory> Views::memory() const {
  const std::lock_guard lock(mutex_);
  remove_unmapped();
  std::vector<ViewMemory> out;
  for (const auto& [seen, id] : mapped_) {
    const std::shared_ptr<const ShmMapping> mapping = seen.lock();
    if (mapping != nullptr) out.push_back({id, mapping->memory(), mapping->hold()});
  }
  std::ranges::sort(out, {}, &ViewMemory::id);
  return out;
}

uint64_t Views::memory_version() const {
  const std::lock_guard lock(mutex_);
  remove_unmapped();
  return memory_version_;
}

std::shared_ptr<const Views::Held> Views::find(ViewId view) const {
  const std::lock_guard lock(mutex_);
  const auto found = held_.find(static_cast<uint64_t>(view));
  return found == held_.end() ? nullptr : found->second;
}

bool Views::valid(const Held& held) {
  const auto& counter = *reinterpret_cast<const std::atomic<uint64_t>*>(held.counter);
  return read_view_counter(counter) == held.valid_counter &&
         !held.session_gone->load(std::memory_order_acquire);
}

bool Views::valid(ViewId view) const {
  const std::shared_ptr<const Held> held = find(view);
  return held != nullptr && valid(*held);
}

/// `part` of a view, or its copy in `buffer` if it is in the memory of a device.
StatusOr<std::span<const std::byte>> Views::in_host_memory(const Held& held,
                                                           std::span<const std::byte> part,
                                                           std::span<std::byte> buffer) {
  if (held.device == nullptr) return part;
  const std::span<std::byte> copy = buffer.first(part.size());
  TERRACE_RETURN_IF_ERROR(held.device->read(part.data(), copy));
  return std::span<const std::byte>(copy);
}

Status Views::check_units(const Held& held) {
  std::vector<std::byte> from_device(held.device == nullptr ? 0 : kCrcUnitBytes);
  const std::vector<ViewedSection> sections = held.sections();
  size_t next = 0;
  for (uint32_t s = 0; s < sections.size(); ++s) {
    uint64_t at = 0;  // in the section
    uint32_t crc = 0;
    for (std::span<const std::byte> piece : sections[s].pieces) {
      while (!piece.empty()) {
        const auto unit = static_cast<uint32_t>(at / kCrcUnitBytes);
        if (at % kCrcUnitBytes == 0) crc = unit_crc_seed(held.key, s, unit);
        auto part = piece.first(std::min<size_t>(piece.size(), kCrcUnitBytes - at % kCrcUnitBytes));
        piece = piece.subspan(part.size());
        TERRACE_ASSIGN_OR_RETURN(part, in_host_memory(held, part, from_device));
        crc = crc32c(part, crc);
        at += part.size();
        const bool unit_ends = at % kCrcUnitBytes == 0 || at == sections[s].spec.bytes;
        if (unit_ends && crc != held.crcs[next++]) {
          return error(StatusCode::kDataLoss, "view of " + held.key.hex() + ": section " +
                                                  std::to_string(s) + " unit " +
                                                  std::to_string(unit) + ": checksum differs");
        }
      }
    }
  }
  return ok_status();
}

Status Views::verify(ViewId view) const {
  const std::shared_ptr<const Held> held = find(view);
  if (held == nullptr) return error(StatusCode::kNotFound, "no such view, or it was released");
  Status result = check_units(*held);
  if (valid(*held)) return result;
  return error(StatusCode::kAborted,
               "the view was revoked: discard the bytes that were read from it");
}

void Views::session_gone(PeerId peer) {
  const std::lock_guard lock(mutex_);
  for (const auto& [id, held] : held_) {
    if (held->peer == peer) held->session_gone->store(true, std::memory_order_release);
  }
}

std::shared_ptr<const Views::Held> Views::release(ViewId view) {
  const std::lock_guard lock(mutex_);
  const auto found = held_.find(static_cast<uint64_t>(view));
  if (found == held_.end()) return nullptr;
  std::shared_ptr<const Held> held = std::move(found->second);
  held_.erase(found);
  return held;
}
}  // namespace terrace
