#include "client/named/named_positions.h"

#include <algorithm>
#include <string_view>

namespace terrace {
namespace {
// Of FNV-1a. Stored positions depend on them.
constexpr uint64_t kBlockBasis = 0xCBF29CE484222325;
constexpr uint64_t kCheckpointBasis = ~kBlockBasis;
constexpr uint64_t kFnvPrime = 0x100000001B3;

uint64_t unit_of_name(std::string_view name, uint64_t basis = kBlockBasis) {
  uint64_t hash = basis;
  for (const char byte : name) hash = (hash ^ static_cast<uint8_t>(byte)) * kFnvPrime;
  return std::max<uint64_t>(hash, 1);
}
}  // namespace

std::vector<PromptPosition> positions_of(const NamedBlocks& named) {
  const bool is_checkpoint = named.retention.type == kCheckpointType;
  const uint64_t last = unit_of_name(named.names[named.names.size() - 1]);
  uint64_t before = named.parent ? unit_of_name(*named.parent) : 0;
  std::vector<PromptPosition> positions;
  positions.reserve(named.block_ids.size());
  for (size_t object = 0; object < named.names.size(); ++object) {
    const std::string_view name = named.names[object];
    const uint32_t run_blocks = named.run_blocks[object];
    const UnitKind kind = run_blocks > 0 ? UnitKind::run : UnitKind::block;
    const PromptPosition position =
        is_checkpoint
            ? PromptPosition{UnitKind::checkpoint, unit_of_name(name, kCheckpointBasis), last}
            : PromptPosition{kind, unit_of_name(name), before};
    positions.insert(positions.end(), std::max(run_blocks, 1U), position);
    before = position.unit;
  }
  return positions;
}
}  // namespace terrace
