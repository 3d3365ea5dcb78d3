#include "transport/rdma/rdma_memory.h"

#include <algorithm>
#include <string>
#include <utility>

#include "base/check.h"

namespace terrace {
namespace {

/// find_local() looks at this many registrations that start at or before an address. The same
/// memory can have two, one for own use and one for peers, and two such pairs may overlap. If more
/// registrations overlap, the memory may be bounced.
constexpr int kCandidatesMax = 4;
}  // namespace

RdmaMemory::RdmaMemory(BufferPool large, BufferPool small, Loop* loop,
                       std::vector<const RdmaNic*> nics, RdmaMetrics* metrics,
                       std::function<void()> finished)
    : loop_(loop),
      nics_(std::move(nics)),
      metrics_(metrics),
      on_finished_(std::move(finished)),
      large_(std::move(large)),
      small_(std::move(small)),
      workers_(loop, kThreadsMax, "rdma-register") {}

RdmaMemory::~RdmaMemory() = default;

StatusOr<std::unique_ptr<RdmaMemory>> RdmaMemory::create(const RdmaOptions& options, Loop* loop,
                                                         std::vector<const RdmaNic*> nics,
                                                         RdmaMetrics* metrics,
                                                         std::function<void()> finished) {
  TERRACE_ASSIGN_OR_RETURN(
      BufferPool large,
      BufferPool::create(std::max(1u, options.bounce_buffers), kFramePayloadBytesMax));
  TERRACE_ASSIGN_OR_RETURN(
      BufferPool small,
      BufferPool::create(std::max(1u, options.small_bounce_buffers), kSmallBytes));
  auto out = std::unique_ptr<RdmaMemory>(new RdmaMemory(
      std::move(large), std::move(small), loop, std::move(nics), metrics, std::move(finished)));
  for (BufferPool* pool : {&out->large_, &out->small_}) {
    TERRACE_RETURN_IF_ERROR(out->register_bounce(pool->whole()));
  }
  return out;
}

/// Blocks. That is allowed here, because the loop has no work yet and the transport cannot work
/// without these buffers.
Status RdmaMemory::register_bounce(std::span<std::byte> memory) {
  auto made = std::make_shared<Registration>();
  made->memory = memory;
  made->slices.resize(nics_.size());
  for (size_t nic = 0; nic < nics_.size(); ++nic) {
    made->slices[nic].resize(1);
    register_slice(made.get(), nic, 0);
    TERRACE_RETURN_IF_ERROR(made->slices[nic].front().result);
  }
  made->state = State::registered;
  made->users = 1;
  count(*made, true);
  made->serial = next_serial_++;
  registrations_.emplace(key_of(memory, RdmaAccess::own, made->serial), std::move(made));
  return ok_status();
}

/// Runs on a worker thread, except for the bounce buffers.
void RdmaMemory::register_slice(Registration* registration, size_t nic, size_t slice) const {
  if (!registration->nics[nic]) return;
  Slice& into = registration->slices[nic][slice];
  if (registration->abandoned.load(std::memory_order_relaxed)) {
    into.result = error(StatusCode::kUnavailable, "given up before a NIC registered the memory");
    return;
  }
  const size_t at = slice * kSliceBytes;
  const std::span<std::byte> part =
      registration->memory.subspan(at, std::min(kSliceBytes, registration->memory.size() - at));
  StatusOr<std::unique_ptr<RdmaKeys>> keys =
      registration->dmabuf ? nics_[nic]->register_dmabuf(registration->dmabuf.get(),
                                                         registration->dmabuf_offset + at, part,
                                                         registration->access)
                           : nics_[nic]->register_memory(part, registration->access);
  into.result = keys.status();
  if (keys.ok()) into.keys = *std::move(keys);
}

void RdmaMemory::start_registration(const SharedRegistration& registration) {
  const size_t slices = (registration->memory.size() + kSliceBytes - 1) / kSliceBytes;
  registration->state = State::registering;
  registration->jobs_left = slices * nics_.size();
  registration->slices.clear();
  registration->slices.resize(nics_.size());
  for (auto& of_nic : registration->slices) of_nic.resize(slices);
  metrics_->registrations_flying.add();
  for (size_t slice = 0; slice < slices; ++slice) {
    for (size_t nic = 0; nic < nics_.size(); ++nic) {
      workers_.add(
          [this, registration, nic, slice] { register_slice(registration.get(), nic, slice); },
          [this, registration, nic, slice](const Status& began) {
            if (!began.ok()) registration->slices[nic][slice].result = began;
            if (--registration->jobs_left == 0) registration_finished(registration);
          });
    }
  }
}

/// Runs on the loop after the last job of a registration.
void RdmaMemory::registration_finished(const SharedRegistration& registration) {
  metrics_->registrations_flying.sub();
  registration->failure = ok_status();
  for (const auto& of_nic : registration->slices) {
    for (const Slice& slice : of_nic) registration->failure.update(slice.result);
  }
  const bool wanted = !registration->abandoned.load(std::memory_order_relaxed);
  if (!wanted) {
    registration->failure.update(
        error(StatusCode::kUnavailable, "given up during the registration"));
  }
  const bool registered = wanted && registration->failure.ok();
  registration->state = registered ? State::registered : State::failed;
  if (registered) {
    count(*registration, true);
  } else {
    if (wanted) metrics_->registration_failures.add();
    if (wanted && registration->access == RdmaAccess::own) {
      refusal_log_.warning("event=rdma_not_registered bytes={} why=\"{}\"",
                           registration->memory.size(), registration->failure.message());
    }
    deregister_in_background(registration);
  }
  const Status result = registration->failure;
  for (Op* op : std::exchange(registration->waiting, {})) op->done(result);
  on_finished_();
}

/// Deregistering takes long, too. After close() it happens here, so that closing waits for
/// unfinished registrations only.
void RdmaMemory::deregister_in_background(const SharedRegistration& registration) {
  if (closing_) return registration->slices.clear();
  auto slices =
      std::make_shared<std::vector<std::vector<Slice>>>(std::exchange(registration->slices, {}));
  workers_.add([slices] { slices->clear(); },
               [this, slices](const Status&) {
                 slices->clear();  // if no thread ran the job
                 on_finished_();
               });
}

void RdmaMemory::count(const Registration& registration, bool added) const {
  size_t nics = 0;
  for (size_t nic = 0; nic < nics_.size(); ++nic) nics += registration.nics[nic] ? 1U : 0U;
  const size_t registrations = nics * registration.slices.front().size();
  const size_t bytes = nics * registration.memory.size();
  if (added) {
    metrics_->registrations.add(registrations);
    metrics_->registered_bytes.add(bytes);
  } else {
    metrics_->registrations.sub(registrations);
    metrics_->registered_bytes.sub(bytes);
  }
}

RdmaMemory::SharedRegistration RdmaMemory::find_shared(std::span<const std::byte> memory,
                                                       RdmaAccess access) const {
  const Key first = key_of(memory, access, 0);
  for (auto it = registrations_.lower_bound(first); it != registrations_.end(); ++it) {
    const Registration& found = *it->second;
    if (found.memory.data() != memory.data() || found.memory.size() != memory.size() ||
        found.access != access) {
      break;
    }
    const bool given_up_perhaps = access == RdmaAccess::peers && found.state == State::registering;
    if (!found.dmabuf && found.nics.all() && !given_up_perhaps) return it->second;
  }
  return nullptr;
}

/// Starts a failed registration again.
RdmaMemory::SharedRegistration RdmaMemory::acquire(std::span<std::byte> memory, RdmaAccess access,
                                                   Fd dmabuf, uint64_t offset, RdmaPorts nics) {
  SharedRegistration registration = dmabuf || !nics.all() ? nullptr : find_shared(memory, access);
  const bool fresh = registration == nullptr;
  if (fresh) {
    registration = std::make_shared<Registration>();
    registration->memory = memory;
    registration->access = access;
    registration->dmabuf = std::move(dmabuf);
    registration->dmabuf_offset = offset;
    registration->nics = nics;
    registration->serial = next_serial_++;
    registrations_.emplace(key_of(memory, access, registration->serial), registration);
  }
  ++registration->users;
  if (fresh || registration->state == State::failed) start_registration(registration);
  return registration;
}

void RdmaMemory::release(const SharedRegistration& registration) {
  if (--registration->users > 0) return;
  registrations_.erase(key_of(registration->memory, registration->access, registration->serial));
  registration->abandoned.store(true, std::memory_order_relaxed);
  if (registration->state != State::registered)
    return;  // an unfinished one: registration_finished() deregisters it
  count(*registration, false);
  if (registration->access == RdmaAccess::own) return deregister_in_background(registration);
  // At once, because peers have the keys and the owner may reuse the memory next.
  registration->slices.clear();
}

void RdmaMemory::add_region(RegionId region, std::span<std::byte> memory, Fd dmabuf,
                            uint64_t offset, RdmaPorts nics) {
  regions_.emplace(region, acquire(memory, RdmaAccess::peers, std::move(dmabuf), offset, nics));
}

RdmaPorts RdmaMemory::nics_of(RegionId region) const {
  const auto it = regions_.find(region);
  return it == regions_.end() ? RdmaPorts() : it->second->nics;
}

void RdmaMemory::remove_region(RegionId region) {
  const auto it = regions_.find(region);
  if (it == regions_.end()) return;
  TERRACE_CHECK(it->second->state != State::registering);
  const SharedRegistration registration = std::move(it->second);
  regions_.erase(it);
  release(registration);
}

RdmaMemory::State RdmaMemory::state(RegionId region) const {
  return regions_.at(region)->state;
}

bool RdmaMemory::registering(RegionId region) const {
  const auto it = regions_.find(region);
  return it != regions_.end() && it->second->state == State::registering;
}

void RdmaMemory::when_registered(RegionId region, Op* op) {
  const auto it = regions_.find(region);
  if (it == regions_.end()) {
    return loop_->defer(op, error(StatusCode::kNotFound,
                                  "region " + std::to_string(static_cast<uint64_t>(region))));
  }
  Registration& registration = *it->second;
  if (registration.state == State::registering) return registration.waiting.push_back(op);
  loop_->defer(op, registration.failure);
}

void RdmaMemory::expect(std::span<std::byte> memory) {
  if (memory.empty() || closing_) return;
  (void)acquire(memory, RdmaAccess::own, Fd(), 0, kAllRdmaPorts);
}

void RdmaMemory::forget(std::span<std::byte> memory) {
  const SharedRegistration registration = find_shared(memory, RdmaAccess::own);
  if (registration == nullptr) return;
  release(registration);
}

void RdmaMemory::close() {
  closing_ = true;
  for (const auto& [key, registration] : registrations_) {
    if (registration->state == State::registering) registration->abandoned = true;
  }
}

RdmaMemory::Local RdmaMemory::find_local(size_t nic, std::span<const std::byte> memory) const {
  const auto at = reinterpret_cast<uintptr_t>(memory.data());
  auto it = registrations_.upper_bound({at, SIZE_MAX, RdmaAccess::peers, UINT64_MAX});
  for (int looked = 0; looked < kCandidatesMax && it != registrations_.begin();) {
    const Registration& candidate = *(--it)->second;
    const size_t offset = at - std::get<0>(it->first);
    if (candidate.state != State::registered || !candidate.nics[nic]) continue;
    ++looked;
    if (offset >= candidate.memory.size()) continue;
    const size_t slice = offset / kSliceBytes;
    const size_t end = std::min((slice + 1) * kSliceBytes, candidate.memory.size());
    return {.key = candidate.slices[nic][slice].keys->local,
            .bytes = std::min(memory.size(), end - offset)};
  }
  return {};
}

void RdmaMemory::find_remote(size_t nic, RegionId region, std::span<const std::byte> memory,
                             std::vector<RdmaGrantEntry>* entries) const {
  const Registration& registration = *regions_.at(region);
  TERRACE_CHECK(registration.state == State::registered);
  size_t offset = static_cast<size_t>(memory.data() - registration.memory.data());
  for (size_t left = memory.size(); left > 0;) {
    const size_t slice = offset / kSliceBytes;
    const size_t bytes = std::min(left, (slice + 1) * kSliceBytes - offset);
    entries->push_back({.address = reinterpret_cast<uint64_t>(registration.memory.data() + offset),
                        .key = registration.slices[nic][slice].keys->remote,
                        .length = static_cast<uint32_t>(bytes)});
    offset += bytes;
    left -= bytes;
  }
}

std::span<std::byte> RdmaMemory::take_bounce(size_t bytes) {
  TERRACE_CHECK(bytes <= kFramePayloadBytesMax);
  return bytes <= kSmallBytes ? small_.take() : large_.take();
}

void RdmaMemory::give_back_bounce(std::span<std::byte> buffer) {
  (buffer.size() == kSmallBytes ? small_ : large_).give_back(buffer);
}
}  // namespace terrace
