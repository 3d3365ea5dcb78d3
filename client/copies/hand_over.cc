#include "client/copies/hand_over.h"

#include <algorithm>
#include <map>
#include <tuple>
#include <unordered_set>
#include <utility>

#include "base/limits.h"
#include "client/copies/node_calls.h"
#include "client/copies/node_contents.h"
#include "client/copies/prompt_tree.h"
#include "client/submit/client_loop.h"
#include "cluster/candidates.h"
#include "cluster/placement.h"

namespace terrace {
namespace {

constexpr uint64_t kHandOverBufferBytes = 16 * kMiB;
// A job is sent when it has reached one of these sizes.
constexpr uint64_t kHandOverJobBytes = 64 * kMiB;
constexpr size_t kHandOverJobKeys = 1024;
/// More chains of one shape are not the ranks of one conversation.
constexpr size_t kChainsTogetherMax = 64;
/// So many other targets are offered an object that its target refuses.
constexpr size_t kOtherTargetsMax = 3;
/// So many nodes with the most free space are targets, beside those that the source's id chooses.
constexpr size_t kEmptiestTargets = 4;
constexpr Nanos kConnectPoll = milliseconds(100);

/// The objects of one namespace that wait for their copy to one target.
struct PendingCopies {
  std::vector<uint32_t> objects;
  uint64_t bytes = 0;
};

bool is_transient(const Status& status) {
  return status.code() == StatusCode::kUnavailable ||
         status.code() == StatusCode::kDeadlineExceeded;
}

class HandOver {
 public:
  HandOver(Client* client, NodeId from, const HandOverOptions& options)
      : client_(client), from_(from), options_(options), calls_(Submitter::of(client)) {}

  CopyResult run(std::span<const NamespaceId> namespaces) {
    Status status = prepare(namespaces);
    // After a target has failed, the others get its share, with what it had stored.
    while (status.ok()) {
      const size_t targets = spread_targets().size();
      if (targets == 0) break;
      const size_t failures = failures_;
      status = send_all();
      if (failures_ == failures) break;
    }
    for (uint32_t i = 0; i < holders_.size(); ++i) {
      if (!is_safe(i)) ++(left_.contains(i) ? result_.left : result_.failed);
    }
    if (status.ok() && result_.failed > 0) status = failure_;
    if (status.ok() && result_.failed > 0) {
      status = error(StatusCode::kUnavailable, "no other node is up to take the objects");
    }
    result_.status = status;
    return result_;
  }

 private:
  Status prepare(std::span<const NamespaceId> namespaces) {
    for (const NodeInfo& node : client_->nodes()) {
      if (node.id == from_ || node.state != NodeState::up) continue;
      targets_.push_back({node.id, node.weight});
    }
    sent_.resize(targets_.size());
    await_nodes(namespaces);
    std::vector<ListedObject> objects;
    const auto proceed = [this] { return report(); };
    for (const NamespaceId ns : namespaces) {
      TERRACE_RETURN_IF_ERROR(read_contents(client_, from_, ns, proceed, &objects));
    }
    contents_ = PromptTree(std::move(objects));
    holders_.assign(contents_.objects().size(), kNoObject);
    for (const ListedObject& object : contents_.objects()) all_bytes_ += object.bytes;
    TERRACE_ASSIGN_OR_RETURN(copier_,
                             Copier::create(Submitter::of(client_), kHandOverBufferBytes, true));
    return report();
  }

  /// An engine's client skips a node that is slow to connect, and a hand-over would drop it.
  void await_nodes(std::span<const NamespaceId> namespaces) {
    if (options_.patience == Nanos(0)) return;
    const SystemClock clock;
    const Nanos end = clock.now() + options_.patience;
    std::vector<NodeId> nodes = {from_};
    for (const uint32_t target : spread_targets()) nodes.push_back(targets_[target].id);
    const ChunkKey any;
    for (const NodeId node : nodes) {
      for (const NamespaceId ns : namespaces) {
        while (clock.now() < end && is_transient(calls_.lookup(node, ns, {&any, 1}).status())) {
          pause_caller(kConnectPoll);
        }
      }
    }
  }

  TargetRoom room_of(uint32_t target) const {
    const auto found = options_.rooms.find(targets_[target].id);
    return found == options_.rooms.end() ? TargetRoom() : found->second;
  }

  Status report() const {
    if (!options_.progress || options_.progress(done_bytes_, all_bytes_)) return ok_status();
    return error(StatusCode::kCancelled, "the hand-over was stopped");
  }

  bool is_safe(uint32_t object) const {
    return holders_[object] != kNoObject && targets_[holders_[object]].reachable;
  }

  std::vector<uint32_t> targets_for(const ChunkKey& key, size_t count) const {
    return rank_nodes(targets_, key, count, [](const Candidate& node) { return node.reachable; });
  }

  /// The targets that get conversations.
  std::vector<uint32_t> spread_targets() const {
    std::vector<uint32_t> all =
        targets_for(key_of_seed(static_cast<uint64_t>(from_)), targets_.size());
    if (all.size() <= kAskAllNodesMax) return all;
    std::stable_sort(all.begin() + kAskAllNodesMax, all.end(), [this](uint32_t a, uint32_t b) {
      return room_of(a).free_bytes > room_of(b).free_bytes;
    });
    all.resize(std::min(all.size(), kAskAllNodesMax + kEmptiestTargets));
    while (all.size() > kAskAllNodesMax && room_of(all.back()).free_bytes == 0) all.pop_back();
    return all;
  }

  void drop_target(uint32_t target, const Status& why) {
    targets_[target].reachable = false;
    ++failures_;
    failure_.update(why);
  }

  /// Gives each chain that a target has already to that target.
  void find_holders(std::vector<BlockChain>* chains) {
    std::map<NamespaceId, std::vector<BlockChain*>> by_namespace;
    for (BlockChain& chain : *chains) {
      const ListedObject& last = contents_.objects()[chain.last];
      if (!last.hashed) by_namespace[last.ns].push_back(&chain);
    }
    for (const uint32_t target : spread_targets()) {
      for (const auto& [ns, all] : by_namespace) {
        for (size_t at = 0; at < all.size() && targets_[target].reachable;) {
          std::vector<ChunkKey> keys(std::min<size_t>(all.size() - at, kKeysPerRequestMax));
          for (size_t i = 0; i < keys.size(); ++i) {
            keys[i] = contents_.objects()[all[at + i]->last].key;
          }
          const auto found = calls_.lookup(targets_[target].id, ns, keys);
          if (!found.ok()) drop_target(target, found.status());
          for (size_t i = 0; found.ok() && i < keys.size(); ++i) {
            BlockChain& chain = *all[at + i];
            if (chain.target == kNoObject && held_by_node((*found)[i])) chain.target = target;
          }
          at += keys.size();
        }
      }
    }
  }

  /// Without positions, only their shape links the chains of a conversation's ranks. So this sorts
  /// the chains by their shape, and cuts the list into one run for each target.
  void spread(std::vector<BlockChain>* chains) const {
    std::vector<BlockChain*> open;
    double bytes = 0;
    for (BlockChain& chain : *chains) {
      const ListedObject& last = contents_.objects()[chain.last];
      if (last.hashed) chain.target = targets_for(last.key, 1).front();
      if (chain.target != kNoObject) continue;
      open.push_back(&chain);
      bytes += static_cast<double>(chain.bytes);
    }
    std::sort(open.begin(), open.end(), [](const BlockChain* a, const BlockChain* b) {
      return std::tie(a->shape, a->value) < std::tie(b->shape, b->value);
    });
    const std::vector<uint32_t> targets = spread_targets();
    std::vector<DrainTarget> takers;
    takers.reserve(targets.size());
    for (const uint32_t target : targets) {
      takers.push_back({targets_[target].weight, static_cast<double>(room_of(target).free_bytes)});
    }
    const std::vector<double> shares = drain_shares(takers, bytes);
    size_t run = 0;
    double room = shares[0];
    for (size_t first = 0, end = 0; first < open.size(); first = end) {
      double together = 0;
      for (; end < open.size() && end - first < kChainsTogetherMax; ++end) {
        if (open[end]->shape != open[first]->shape) break;
        together += static_cast<double>(open[end]->bytes);
      }
      while (room < together / 2 && run + 1 < targets.size()) room += shares[++run];
      room -= together;
      for (size_t i = first; i < end; ++i) open[i]->target = targets[run];
    }
  }

  /// Whether the object stays behind, because it would displace a more valuable one, or because
  /// its parent stays.
  bool leaves(uint32_t index, uint32_t target) {
    const ListedObject& object = contents_.objects()[index];
    const double price = room_of(target).price;
    const bool stays =
        !object.hashed && ((price > 0 && object.value < price) || left_.contains(object.parent));
    if (stays) {
      left_.insert(index);
    } else {
      left_.erase(index);
    }
    return stays;
  }

  /// Returns early, with OK, when a target fails.
  Status send_all() {
    const size_t failures = failures_;
    std::vector<BlockChain> chains = contents_.chains();
    find_holders(&chains);
    if (failures_ != failures) return ok_status();
    spread(&chains);
    std::stable_sort(chains.begin(), chains.end(),
                     [](const BlockChain& a, const BlockChain& b) { return a.value > b.value; });
    std::map<std::pair<uint32_t, NamespaceId>, PendingCopies> pending;
    std::vector<std::unordered_set<uint32_t>> taken(targets_.size());  // steps, by target
    left_.clear();
    for (const BlockChain& chain : chains) {
      for (const uint32_t end : chain.ends) {
        for (const uint32_t object : contents_.take_prefix(end, &taken[chain.target])) {
          if (sent_[chain.target].contains(object) || leaves(object, chain.target)) continue;
          PendingCopies& job = pending[{chain.target, contents_.objects()[object].ns}];
          job.objects.push_back(object);
          job.bytes += contents_.objects()[object].bytes;
          if (job.bytes < kHandOverJobBytes && job.objects.size() < kHandOverJobKeys) continue;
          TERRACE_RETURN_IF_ERROR(send(chain.target, std::exchange(job, {}).objects));
          if (failures_ != failures) return ok_status();
        }
      }
    }
    for (const auto& [place, job] : pending) {
      if (!job.objects.empty()) TERRACE_RETURN_IF_ERROR(send(place.first, job.objects));
      if (failures_ != failures) break;
    }
    return ok_status();
  }

  /// Offers what `target` refuses to a few other targets.
  Status send(uint32_t target, std::vector<uint32_t> objects) {
    TERRACE_RETURN_IF_ERROR(copy_to(target, &objects));
    if (objects.empty() || !targets_[target].reachable) return report();
    const ChunkKey& first = contents_.objects()[objects.front()].key;
    for (const uint32_t other : targets_for(first, kOtherTargetsMax)) {
      if (other != target && !objects.empty()) TERRACE_RETURN_IF_ERROR(copy_to(other, &objects));
    }
    return report();
  }

  /// Leaves the objects that failed in `objects`. An error means that the source has failed.
  Status copy_to(uint32_t target, std::vector<uint32_t>* objects) {
    CopyJob job{contents_.objects()[objects->front()].ns, {}, from_, targets_[target].id, false};
    for (const uint32_t object : *objects) job.keys.push_back(contents_.objects()[object].key);
    const CopyResult copied = copier_->copy(job);
    result_.copied += copied.copied;
    result_.present += copied.present;
    result_.bytes += copied.bytes;
    const std::unordered_set<ChunkKey, ChunkKeyHash> failed(copied.failed_keys.begin(),
                                                            copied.failed_keys.end());
    std::vector<ChunkKey> hinted;
    for (const uint32_t index : std::exchange(*objects, {})) {
      const ListedObject& object = contents_.objects()[index];
      if (failed.contains(object.key)) {
        objects->push_back(index);
        continue;
      }
      if (holders_[index] == kNoObject) done_bytes_ += object.bytes;
      if (!is_safe(index)) holders_[index] = target;
      sent_[target].insert(index);
      if (object.needs_hint) hinted.push_back(object.key);
    }
    if (copied.failed_node == from_) return copied.status;
    if (copied.failed_node == job.to) {
      drop_target(target, copied.status);
    } else {
      failure_.update(copied.status);
      client_->add_hints(job.ns, hinted, job.to);
    }
    return ok_status();
  }

  Client* const client_;
  const NodeId from_;
  const HandOverOptions& options_;
  NodeCalls calls_;
  std::unique_ptr<Copier> copier_;
  PromptTree contents_;
  std::vector<Candidate> targets_;                  // one that has failed is not reachable
  std::vector<std::unordered_set<uint32_t>> sent_;  // by target: the objects that it has
  std::vector<uint32_t> holders_;                   // by object: a target that has it
  std::unordered_set<uint32_t> left_;               // objects that are not worth their copy
  size_t failures_ = 0;                             // of targets
  Status failure_;                                  // the first one of a target or an object
  uint64_t done_bytes_ = 0;
  uint64_t all_bytes_ = 0;
  CopyResult result_;
};
}  // namespace

CopyResult hand_over(Client* client, std::span<const NamespaceId> namespaces, NodeId from,
                     const HandOverOptions& options) {
  return HandOver(client, from, options).run(namespaces);
}
}  // namespace terrace
