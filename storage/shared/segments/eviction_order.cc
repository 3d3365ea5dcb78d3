#include "storage/shared/segments/eviction_order.h"

#include <algorithm>
#include <functional>
#include <unordered_map>
#include <utility>

namespace terrace {
namespace {

/// The prompts' units in all files.
class UnitTree {
 public:
  struct Unit {
    uint64_t before = 0;
    uint32_t used_s = 0;
    uint32_t depth = 0;
    bool is_visited = false;
  };
  void add(const PromptPosition& position) {
    Unit& unit = units_[position.unit];
    // A block of a window can end where a run ends. The run then says what the unit follows.
    if (unit.before == 0 || position.kind == UnitKind::run) unit.before = position.before;
  }
  /// Gives the time to the unit and to those before it that have none. So the latest use must come
  /// first.
  const Unit& visit(uint64_t name, uint32_t used_s) {
    path_.clear();
    auto it = units_.find(name);
    for (; it != units_.end() && !it->second.is_visited; it = units_.find(it->second.before)) {
      it->second.is_visited = true;
      it->second.used_s = used_s;
      path_.push_back(&it->second);
    }
    uint32_t depth = it == units_.end() ? 0 : it->second.depth;
    for (; !path_.empty(); path_.pop_back()) path_.back()->depth = ++depth;
    return units_.at(name);
  }

 private:
  std::unordered_map<uint64_t, Unit> units_;
  std::vector<Unit*> path_;
};
}  // namespace

std::vector<RankedSegment> eviction_order(const Manifest& manifest) {
  std::vector<RankedSegment> files;
  UnitTree tree;
  for (const auto& [id, record] : manifest) {
    if (record.index == nullptr) continue;
    files.push_back({&record, record.last_use_s()});
    for (const SegmentMember& member : record.index->members) {
      if (member.position.known()) tree.add(member.position);
    }
  }
  std::ranges::stable_sort(files, std::greater(), &RankedSegment::used_s);
  for (RankedSegment& file : files) {
    const uint32_t own_use_s = file.used_s;
    for (const SegmentMember& member : file.record->index->members) {
      if (!member.position.known()) continue;
      const UnitTree::Unit& unit = tree.visit(member.position.unit, own_use_s);
      file.used_s = std::max(file.used_s, unit.used_s);
      file.depth = file.depth == 0 ? unit.depth : std::min(file.depth, unit.depth);
    }
  }
  std::ranges::stable_sort(files, [](const RankedSegment& a, const RankedSegment& b) {
    return std::pair(a.used_s, b.depth) < std::pair(b.used_s, a.depth);
  });
  return files;
}
}  // namespace terrace
