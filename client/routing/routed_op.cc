#include "client/routing/routed_op.h"

#include <map>
#include <utility>
#include <vector>

#include "proto/data.pb.h"

namespace terrace {

void send_holder_hints(Operations* operations, const NodeList& nodes, NamespaceId ns,
                       std::span<const ChunkKey> keys, NodeId holder) {
  if (nodes.slots.size() <= kAskAllNodesMax) return;
  std::map<uint32_t, std::vector<ChunkKey>> by_owner;
  for (const ChunkKey& key : keys) {
    for (const uint32_t owner : hint_owners(nodes.candidates, key)) by_owner[owner].push_back(key);
  }
  for (const auto& [owner, its] : by_owner) {
    operations->send_holder_hint(ns, nodes.slots[owner], its, holder);
  }
}

void RoutedOp::start(const RoutingContext* context, const ClientOp::Head& head,
                     std::function<void(Completion)> finished) {
  context_ = context;
  head_ = head;
  finished_ = std::move(finished);
  on_start();
}

void RoutedOp::finish(Completion completion) {
  completion.op = head_.id;
  completion.user_tag = head_.user_tag;
  completion.elapsed = operations().loop()->now() - head_.submitted;
  operations().loop()->defer([self = shared_from_this()] {});  // its methods are on the stack
  std::exchange(finished_, nullptr)(std::move(completion));
}

void RoutedOps::submit(const ClientOp::Head& head, const std::shared_ptr<RoutedOp>& op) {
  live_.emplace(static_cast<uint64_t>(head.id), op);
  op->start(&context_, head, [this](Completion completion) {
    live_.erase(static_cast<uint64_t>(completion.op));
    context_.operations->publish(std::move(completion));
    if (live_.empty() && idle_) std::exchange(idle_, nullptr)();
  });
  if (closed_) op->cancel(error(StatusCode::kCancelled, "client closed"));
}

RoutedOp* RoutedOps::find(OpId op) const {
  const auto found = live_.find(static_cast<uint64_t>(op));
  return found == live_.end() ? nullptr : found->second.get();
}

void RoutedOps::close(std::function<void()> idle) {
  closed_ = true;
  if (live_.empty()) return idle();
  idle_ = std::move(idle);
  for (const auto& [id, op] : live_) op->cancel(error(StatusCode::kCancelled, "client closed"));
}

void RoutedOps::touch(NamespaceId ns, std::span<const ChunkKey> keys, bool prompts,
                      KeyHint hint) const {
  const NodeList nodes = context_.nodes->list();
  std::vector<KeyPlace> places = context_.places->find(keys);
  for (size_t i = 0; i < keys.size() && !prompts; ++i) {
    if (places[i].holder == kNoSlot) places[i].holder = nodes.slots[nodes.owner_of(keys[i])];
  }
  for (const uint32_t slot : nodes.slots) {
    std::vector<ChunkKey> its;
    for (size_t i = 0; i < keys.size(); ++i) {
      const bool unknown = places[i].holder == kNoSlot && places[i].home == kNoSlot;
      if (unknown || places[i].holder == slot || places[i].home == slot) its.push_back(keys[i]);
    }
    if (its.empty()) continue;
    proto::TouchKeys body;
    if (hint == KeyHint::used) body.set_keys(pack_keys(its));
    if (hint == KeyHint::replaced) body.set_replaced(pack_keys(its));
    if (hint == KeyHint::claimed) body.set_claimed(pack_keys(its));
    context_.operations->send_hint(ns, slot, MessageKind::touch_keys, &body);
  }
}

void RoutedOps::report_output(NamespaceId ns, const ChunkKey& last, uint32_t tokens) const {
  const KeyPlace place = context_.places->find({&last, 1})[0];
  const uint32_t its = place.home != kNoSlot ? place.home : place.holder;
  proto::TouchKeys body;
  body.set_answered(pack_keys({&last, 1}));
  body.set_output_tokens(tokens);
  for (const uint32_t slot : context_.nodes->list().slots) {
    if (its != kNoSlot && its != slot) continue;
    context_.operations->send_hint(ns, slot, MessageKind::touch_keys, &body);
  }
}
}  // namespace terrace
