// Fetches, views and prefetches over several nodes. Keys go to the node where the client expects
// them. It searches for the others, and for those that fail there.
#include <algorithm>
#include <set>
#include <utility>

#include "client/routing/cluster_search.h"
#include "client/routing/routed_transfer.h"
#include "cluster/placement.h"

namespace terrace {
namespace {

bool is_miss(StatusCode code) {
  return code == StatusCode::kNotFound || code == StatusCode::kAborted;
}

class RoutedRead final : public RoutedTransfer {
 public:
  RoutedRead(TransferWork work, ReadKind kind, bool streams)
      : RoutedTransfer(std::move(work)), kind_(kind), streams_(streams) {}

  void cancel(const Status& why) override {
    RoutedTransfer::cancel(why);
    for (const auto& search : searches_) search->cancel(why);
  }

 private:
  using Found = std::function<void(const ClusterSearch&, std::span<const uint32_t> slots)>;

  void on_start() override {
    const KeyPlaces& places = *context().places;
    looked_up_ =
        work_.place.home != kAnyNode || places.find({work_.keys.data(), 1})[0].home != kNoSlot;
    const std::vector<uint32_t> slots =
        places.sources(context().nodes->list(), work_.keys, work_.place, work_.block_tokens > 0);
    std::vector<uint32_t> unknown;
    for (uint32_t item = 0; item < slots.size(); ++item) {
      if (slots[item] == kNoSlot) unknown.push_back(item);
    }
    if (!unknown.empty()) locate(unknown);
    start_parts(all_items(), slots, 1);
  }

  void locate(const std::vector<uint32_t>& items) {
    const uint32_t part = add_waiting_part(items);
    search(items, {}, [this, part, items](const ClusterSearch& search, auto slots) {
      Completion rest;
      rest.status = search.status();
      if (may_go_on(part)) {
        start_parts(items, slots, 1);
      } else {
        rest.status.update(error(operations().loop()->now() < head().deadline
                                     ? StatusCode::kCancelled
                                     : StatusCode::kDeadlineExceeded,
                                 "it ended while the client searched the nodes"));
      }
      rest.status.update(error(StatusCode::kNotFound, "no node has some of the keys"));
      rest.key_codes.assign(items.size(), rest.status.code());
      settle(part, std::move(rest));
    });
  }

  /// A search gets half of the time, so that the keys that it has found can still be read.
  void search(const std::vector<uint32_t>& items, std::vector<uint32_t> avoided, Found found) {
    ClientOp::Head half = head();
    half.deadline -= (half.deadline - operations().loop()->now()) / 2;
    ClusterSearch::Query query{{{head().ns, keys_of(items), 0, work_.block_tokens}},
                               0,
                               false,
                               work_.place,
                               std::move(avoided)};
    query.expects_keys = query.avoided_slots.empty();  // no node has failed for them yet
    searches_.push_back(ClusterSearch::start(
        context(), half, std::move(query),
        [self = shared_from_this(), found = std::move(found)](const ClusterSearch* search) {
          std::vector<uint32_t> slots;
          for (const uint32_t node : search->holders()) {
            slots.push_back(node == ClusterSearch::kNoNode ? kNoSlot : search->nodes().slots[node]);
          }
          found(*search, slots);
        }));
  }

  bool may_read_again(uint32_t part) const {
    return may_go_on(part) && (!streams_ || join_.layers() == 0);
  }

  void remember_holder(uint32_t part, const Completion& result) {
    std::vector<uint32_t> slots;
    for (const StatusCode code : result.key_codes) {
      slots.push_back(is_miss(code) ? kNoSlot : parts_[part].slot);
    }
    context().places->set_holders(keys_of(join_.items(part)), slots);
  }

  /// The engine stores the rest of a late load on another node. That one needs the blocks that have
  /// arrived too, or they would be missing when the client avoids the slow node.
  void copy_from_slow_node(uint32_t part, const Completion& result) {
    const uint32_t slot = parts_[part].slot;
    if (result.status.ok() || !context().copy || !operations().links().session(slot).slow()) return;
    const NodeList nodes = context().nodes->list();
    const auto from = nodes.index_of_slot(slot);
    if (!from || nodes.candidates[*from].takes_puts || work_.block_tokens == 0) return;
    const NodeId slow = nodes.candidates[*from].id;
    const auto to = choose_new_home(nodes.candidates, key_of_seed(static_cast<uint64_t>(slow)));
    if (!to) return;
    CopyJob job{head().ns, {}, slow, nodes.candidates[*to].id, false};
    for (size_t k = 0; k < result.key_codes.size(); ++k) {
      if (result.key_codes[k] == StatusCode::kOk)
        job.keys.push_back(work_.keys[join_.items(part)[k]]);
    }
    if (!job.keys.empty()) context().copy(std::move(job));
  }

  /// kNotFound promises unchanged memory, but a node that failed before may have written to it.
  void abort_written_misses(uint32_t part, Completion* result) {
    for (size_t k = 0; k < result->key_codes.size(); ++k) {
      StatusCode& code = result->key_codes[k];
      const uint32_t item = join_.items(part)[k];
      if (code != StatusCode::kOk && code != StatusCode::kNotFound) maybe_written_.insert(item);
      if (code != StatusCode::kNotFound || !maybe_written_.contains(item)) continue;
      code = StatusCode::kAborted;
      if (result->status.code() == StatusCode::kNotFound)
        result->status = error(code, "it lacks a key whose fetch from another node had failed");
    }
  }

  void part_ended(uint32_t part, Completion result) override {
    if (kind_ == ReadKind::fetch) abort_written_misses(part, &result);
    std::vector<uint32_t> failed;
    bool node_failed = false;
    for (size_t k = 0; k < result.key_codes.size(); ++k) {
      const StatusCode code = result.key_codes[k];
      const bool its_fault = code == StatusCode::kUnavailable || code == StatusCode::kDataLoss;
      node_failed |= its_fault;
      if (its_fault || is_miss(code)) failed.push_back(join_.items(part)[k]);
    }
    remember_holder(part, result);
    copy_from_slow_node(part, result);
    if (failed.empty() || !may_read_again(part)) return settle(part, std::move(result));
    if (node_failed) failed_slots_.push_back(parts_[part].slot);
    join_.set_layers(part, 0);
    std::vector<uint32_t> avoided = failed_slots_;
    avoided.push_back(parts_[part].slot);
    const auto held = std::make_shared<Completion>(std::move(result));
    search(failed, std::move(avoided),
           [this, part, failed, held](const ClusterSearch&, auto slots) {
             if (may_go_on(part)) start_parts(failed, slots, parts_[part].attempt + 1);
             settle(part, std::move(*held));
           });
  }

  /// Leaves a silent node early if others have all keys of the part.
  void part_stalled(uint32_t part) override {
    if (!may_read_again(part)) return;
    std::vector<uint32_t> avoided = failed_slots_;
    avoided.push_back(parts_[part].slot);
    search(join_.items(part), std::move(avoided), [this, part](const ClusterSearch&, auto slots) {
      if (parts_[part].op == OpId{} || !may_read_again(part)) return;
      if (std::find(slots.begin(), slots.end(), kNoSlot) != slots.end()) return;
      if (!operations().links().session(parts_[part].slot).awaits_answer()) return;
      operations().end(parts_[part].op, error(StatusCode::kUnavailable, "it fell silent"));
    });
  }

  void items_lost(std::span<const uint32_t> items) override {
    if (kind_ != ReadKind::fetch) return;
    operations().completions()->mark_lost(head().id, items, join_.status());
  }

  void conclude(Completion* whole) override {
    for (const auto& search : searches_)
      search->cancel(error(StatusCode::kCancelled, "not needed"));
    if (kind_ == ReadKind::prefetch) return;  // its fetch counts the misses
    if (kind_ == ReadKind::views) whole->views.resize(work_.keys.size());
    const auto& codes = whole->key_codes;
    operations().counters()->misses.add(
        static_cast<uint64_t>(std::count(codes.begin(), codes.end(), StatusCode::kNotFound)));
  }

  const ReadKind kind_;
  const bool streams_;
  std::set<uint32_t> maybe_written_;  // items
  std::vector<std::shared_ptr<ClusterSearch>> searches_;
};
}  // namespace

std::shared_ptr<RoutedOp> make_routed_read(TransferWork work, ReadKind kind, bool streams) {
  return std::make_shared<RoutedRead>(std::move(work), kind, streams);
}
}  // namespace terrace
