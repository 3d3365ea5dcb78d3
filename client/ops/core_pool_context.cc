#include "client/ops/core_pool_context.h"

#include <utility>

namespace terrace {

StatusOr<OpId> CorePoolContext::begin(std::chrono::milliseconds deadline) {
  TERRACE_RETURN_IF_ERROR(parts_.check_submit({.deadline = deadline}));
  const MutexLock lock(&mutex_);
  if (closed_) return error(StatusCode::kFailedPrecondition, "client is closed");
  TERRACE_ASSIGN_OR_RETURN(const OpId op, parts_.completions->begin());
  live_.insert(op);
  return op;
}

void CorePoolContext::publish(Completion completion) {
  const MutexLock lock(&mutex_);
  live_.erase(completion.op);
  parts_.completions->publish(std::move(completion));
  published_.notify_all();
}

void CorePoolContext::close(const std::function<void(OpId)>& cancel) {
  const MutexLock lock(&mutex_);
  closed_ = true;
  for (const OpId op : live_) cancel(op);
  while (!live_.empty()) published_.wait(mutex_);
}

StatusOr<std::shared_ptr<const ObjectShape>> CorePoolContext::shape(NamespaceId ns) const {
  TERRACE_ASSIGN_OR_RETURN(const auto info, parts_.namespaces->find(ns));
  return info->shape;
}

std::vector<bool> CorePoolContext::on_this_host(std::span<const ChunkKey> keys) const {
  const std::vector<NodeInfo> nodes = parts_.client->nodes();
  std::vector<bool> local(keys.size());
  for (const Share& share : split(*parts_.owners, keys)) {
    for (const size_t i : share) local[i] = nodes[share.node()].data_path == DataPath::shm;
  }
  return local;
}

void CorePoolContext::add_view_rate(const ChunkKey& key, Tier tier, uint64_t bytes, Nanos elapsed) {
  TierBytes delivered{};
  delivered[static_cast<size_t>(tier)] = bytes;
  parts_.measurements->add_load(parts_.owners->owner(key), delivered, false, elapsed,
                                SystemClock().now());
}
}  // namespace terrace
