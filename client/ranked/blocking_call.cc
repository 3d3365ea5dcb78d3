#include "client/ranked/blocking_call.h"

#include <algorithm>
#include <utility>

namespace terrace {

BlockingCall::BlockingCall(Client* client, NamespaceId ns, const RankedOptions& options)
    : client_(client), ns_(ns), options_(options), end_(clock_.now() + options.deadline) {}

BlockingCall::~BlockingCall() {
  wait();
  release();
}

StatusOr<RegionId> BlockingCall::use(std::span<const std::byte> memory) {
  // Only a fetch writes, and its memory is not const.
  TERRACE_ASSIGN_OR_RETURN(
      const RegionId region,
      client_->register_memory({const_cast<std::byte*>(memory.data()), memory.size()}));
  return regions_.emplace_back(region);
}

void BlockingCall::release() {
  // This fails only if the client is closed, which has ended all registrations.
  for (const RegionId region : std::exchange(regions_, {}))
    (void)client_->unregister_memory(region);
}

void BlockingCall::started(const StatusOr<OpId>& op) {
  const std::lock_guard lock(mutex_);
  in_flight_ += op.ok() ? 1 : 0;
  result_.status.update(op.status());
}

void BlockingCall::completed(Completion completion) {
  const std::lock_guard lock(mutex_);
  for (size_t tier = 0; tier < kTierCount; ++tier) tier_bytes_[tier] += completion.tier_bytes[tier];
  if (!result_.status.ok()) completion.status = result_.status;
  result_ = std::move(completion);
  --in_flight_;
  changed_.notify_one();  // under the lock, because the waiter may destroy this object
}

Completion BlockingCall::wait() {
  std::unique_lock lock(mutex_);
  changed_.wait(lock, [this] { return in_flight_ == 0; });
  return std::exchange(result_, {});
}

TierBytes BlockingCall::tier_bytes() {
  const std::lock_guard lock(mutex_);
  return tier_bytes_;
}

Status BlockingCall::for_keys(StatusOr<OpId> (Client::*submit)(NamespaceId,
                                                               std::span<const ChunkKey>,
                                                               const OpOptions&),
                              std::span<const ChunkKey> keys) {
  for (size_t first = 0; first < keys.size(); first += kKeysPerRequestMax) {
    const size_t count = std::min<size_t>(kKeysPerRequestMax, keys.size() - first);
    started((client_->*submit)(ns_, keys.subspan(first, count), options<OpOptions>()));
  }
  return wait().status;
}

Status BlockingCall::put(std::span<PutItem> items, std::span<const Fragment> fragments) {
  std::vector<SectionSpec> sections(items.size());
  for (size_t i = 0; i < items.size(); ++i) {
    sections[i].bytes = fragments[i].length;
    items[i].sections = {&sections[i], 1};
    items[i].fragments = fragments.subspan(i, 1);
    items[i].retention = options_.retention;
  }
  auto put = options<PutOptions>();
  put.durability = options_.durability;
  started(client_->put(ns_, items, put));
  Status status = wait().status;
  return status.code() == StatusCode::kAlreadyExists ? ok_status() : status;
}

Status BlockingCall::put(PutItem item, std::string_view bytes) {
  TERRACE_ASSIGN_OR_RETURN(const RegionId region, use(std::as_bytes(std::span(bytes))));
  const Fragment all{0, region, 0, bytes.size()};
  Status status = put({&item, 1}, {&all, 1});
  release();
  return status;
}

StatusOr<std::string> BlockingCall::fetch(const ChunkKey& key, uint64_t bytes) {
  std::string object(std::min(bytes, kObjectBytesMax), '\0');
  TERRACE_ASSIGN_OR_RETURN(const RegionId region, use(std::as_bytes(std::span(object))));
  const Fragment all{0, region, 0, object.size()};
  const FetchItem item{key, {&all, 1}};
  started(client_->fetch(ns_, {&item, 1}, options<FetchOptions>()));
  Status status = wait().status;
  release();
  if (!status.ok()) return status;
  return object;
}
}  // namespace terrace
