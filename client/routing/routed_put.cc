// Puts over several nodes. Blocks go to the home of their prompt, other objects to the owner of
// their key. If that node fails, they go to another one.
#include <utility>

#include "client/routing/routed_transfer.h"
#include "client/session/put_codes.h"
#include "cluster/placement.h"

namespace terrace {
namespace {

bool accepts_puts(const Candidate& node) {
  return node.reachable && node.takes_puts;
}

class RoutedPut final : public RoutedTransfer {
 public:
  RoutedPut(TransferWork work, std::vector<std::optional<ChunkKey>> parents)
      : RoutedTransfer(std::move(work)), parents_(std::move(parents)) {}

  void source_ready(uint32_t item, uint32_t first, uint32_t count) override {
    announced_.push_back({item, first, count});
    announce(announced_.back());
  }

 private:
  struct Sections {
    uint32_t item, first, count;
  };
  void announce(const Sections& sections) {
    const auto [part, index] = join_.locate(sections.item);
    operations().source_ready(parts_[part].op, index, sections.first, sections.count);
  }
  void part_started(uint32_t part) override {
    for (const Sections& sections : announced_) {
      if (join_.locate(sections.item).first == part) announce(sections);
    }
  }

  void on_start() override {
    const std::vector<uint32_t> items = all_items();
    NodeList nodes = context().nodes->list();
    std::vector<uint32_t> slots = targets(nodes, items);
    // With no usable node, the first one reports why.
    std::replace(slots.begin(), slots.end(), kNoSlot, nodes.slots[0]);
    start_parts(items, slots, 1);
  }

  std::vector<uint32_t> targets(const NodeList& nodes, std::span<const uint32_t> items) {
    const auto usable = [&nodes](uint32_t slot) {
      const auto node = nodes.index_of_slot(slot);
      return node && accepts_puts(nodes.candidates[*node]);
    };
    const auto remembered = [&usable](const KeyPlace& place) {
      if (usable(place.home)) return place.home;
      return usable(place.holder) ? place.holder : kNoSlot;
    };
    const std::vector<ChunkKey> keys = keys_of(items);
    if (work_.place.home != kAnyNode) {
      const auto home = index_of(nodes.candidates, work_.place.home);
      // All ranks choose the same node in place of a dead one.
      const uint32_t slot =
          home && usable(nodes.slots[*home])
              ? nodes.slots[*home]
              : new_home(nodes, key_of_seed(static_cast<uint64_t>(work_.place.home)), keys[0]);
      return std::vector<uint32_t>(items.size(), slot);
    }
    if (std::vector<uint32_t> beside = hot_holders(items, keys);
        std::all_of(beside.begin(), beside.end(), usable)) {
      return beside;
    }
    const std::vector<KeyPlace> known = context().places->find(keys);
    std::vector<uint32_t> slots(items.size(), kNoSlot);
    for (size_t i = 0; i < items.size(); ++i) {
      uint32_t& slot = slots[i] = remembered(known[i]);
      const std::optional<ChunkKey>& parent = parents_[items[i]];
      const bool follows = i > 0 && (!parent || *parent == keys[i - 1]);
      if (slot == kNoSlot && work_.block_tokens == 0) {
        for (const uint32_t node : rank_nodes(nodes.candidates, keys[i], 1, accepts_puts)) {
          slot = nodes.slots[node];
        }
        continue;
      }
      if (slot == kNoSlot && parent && !follows)
        slot = remembered(context().places->find({&*parent, 1})[0]);
      if (slot == kNoSlot) slot = i > 0 ? slots[i - 1] : new_home(nodes, keys[0], keys[0]);
    }
    return slots;
  }

  /// For each cold part, the node to which its hot part has just gone. kNoSlot for other objects.
  std::vector<uint32_t> hot_holders(std::span<const uint32_t> items,
                                    std::span<const ChunkKey> keys) {
    std::vector<uint32_t> slots(items.size(), kNoSlot);
    for (size_t i = 0; i < items.size(); ++i) {
      const std::optional<ChunkKey>& parent = parents_[items[i]];
      if (parent && cold_key(*parent) == keys[i])
        slots[i] = context().places->find({&*parent, 1})[0].holder;
    }
    return slots;
  }

  /// For blocks that no lookup has placed. `first` gets a hint, so that a search finds them.
  uint32_t new_home(const NodeList& nodes, const ChunkKey& seed, const ChunkKey& first) {
    const std::optional<uint32_t> home = choose_new_home(nodes.candidates, seed);
    if (!home) return kNoSlot;
    send_holder_hints(&operations(), nodes, head().ns, {&first, 1}, nodes.candidates[*home].id);
    return nodes.slots[*home];
  }

  void part_ended(uint32_t part, Completion result) override {
    std::vector<uint32_t> stored, failed;
    for (size_t k = 0; k < result.key_codes.size(); ++k) {
      const StatusCode code = result.key_codes[k];
      const uint32_t item = join_.items(part)[k];
      if (is_stored(code)) stored.push_back(item);
      if (code == StatusCode::kUnavailable) failed.push_back(item);
    }
    context().places->set_holders(keys_of(stored),
                                  std::vector<uint32_t>(stored.size(), parts_[part].slot));
    if (!failed.empty() && may_go_on(part)) {
      failed_slots_.push_back(parts_[part].slot);
      NodeList nodes = context().nodes->list();
      for (const uint32_t slot : failed_slots_) {
        if (const auto node = nodes.index_of_slot(slot)) nodes.candidates[*node].reachable = false;
      }
      start_parts(failed, targets(nodes, failed), parts_[part].attempt + 1);
    }
    settle(part, std::move(result));
  }

  const std::vector<std::optional<ChunkKey>> parents_;
  std::vector<Sections> announced_;
};
}  // namespace

std::shared_ptr<RoutedOp> make_routed_put(TransferWork work,
                                          std::vector<std::optional<ChunkKey>> parents) {
  return std::make_shared<RoutedPut>(std::move(work), std::move(parents));
}
}  // namespace terrace
