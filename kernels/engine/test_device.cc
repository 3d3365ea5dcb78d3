#include "kernels/engine/test_device.h"

#include <algorithm>
#include <cstring>
#include <ctime>

#include "kernels/codec/format.h"

namespace terrace {
namespace {

void poison_values(const DecodeJob& job) {
  const SplitPlane& plane = job.plane;
  const uint64_t size = plane.fp8 ? 1 : 2;
  for (uint32_t channel = 0; channel < plane.heads * plane.head_size; ++channel) {
    std::byte* const first = job.values + size * split::value_at(plane, 0, channel);
    for (uint64_t token = 0; token < plane.tokens; ++token) {
      std::byte* const value = first + size * token * plane.token_stride;
      value[0] = value[size - 1] = TestDevice::kPoison;
    }
  }
}
}  // namespace

TestDevice::Counts TestDevice::counts() const {
  const MutexLock lock(&mutex_);
  return counts_;
}

DeviceResult TestDevice::register_host(std::span<const std::byte> memory, HostAccess access) {
  const MutexLock lock(&mutex_);
  if (registration_of(memory.data()) != nullptr) {
    return {712, "the memory is registered already"};  // cudaErrorHostMemoryAlreadyRegistered
  }
  registered_[memory.data()] = {memory.size(), access, ++registrations_};
  return {};
}

void TestDevice::unregister_host(std::span<const std::byte> memory) {
  const MutexLock lock(&mutex_);
  registered_.erase(memory.data());
}

void TestDevice::discard(std::span<std::byte> memory) {
  const MutexLock lock(&mutex_);  // so that a copy that runs too late is no data race
  std::fill(memory.begin(), memory.end(), kPoison);
}

const TestDevice::Registration* TestDevice::registration_of(const void* address) const {
  const auto* const at = static_cast<const std::byte*>(address);
  auto found = registered_.upper_bound(at);
  if (found == registered_.begin()) return nullptr;
  --found;
  return at < found->first + found->second.bytes ? &found->second : nullptr;
}

DeviceResult TestDevice::make_stream(DeviceStream* out) {
  const auto stream = std::make_shared<Stream>();
  stream->of_engine = false;
  *out = stream.get();
  const MutexLock lock(&mutex_);
  streams_[*out] = stream;
  return {};
}

void TestDevice::destroy_stream(DeviceStream stream) {
  const MutexLock lock(&mutex_);
  streams_.erase(stream);
}

std::shared_ptr<TestDevice::Stream> TestDevice::stream_of(DeviceStream stream) {
  std::shared_ptr<Stream>& found = streams_[stream];
  if (found == nullptr) found = std::make_shared<Stream>();
  if (found->of_engine) engine_threads_.insert(std::this_thread::get_id());
  return found;
}

DeviceResult TestDevice::copy(DeviceStream stream, std::span<const CopyPiece> table) {
  const MutexLock lock(&mutex_);
  const std::shared_ptr<Stream> on = stream_of(stream);
  Job job{table, {}, {}};
  if (const Registration* const of_table = registration_of(table.data())) {
    job.registrations.insert(of_table->number);
  } else if (!on->of_engine) {
    return {700, "the table is not in registered memory"};  // cudaErrorIllegalAddress
  }
  for (const CopyPiece& piece : table) {
    const Registration* const to = registration_of(piece.to);
    const Registration* const host = to != nullptr ? to : registration_of(piece.from);
    if (to == nullptr) job.in_device.push_back(piece);
    if (host != nullptr) job.registrations.insert(host->number);
    if (on->of_engine) continue;
    if (host == nullptr) {
      counts_.bytes_unregistered += piece.bytes;
    } else if (host->access == HostAccess::read_only) {
      counts_.bytes_from_views += piece.bytes;
    }
  }
  if (!on->of_engine) ++(job.in_device.empty() ? counts_.gathers : counts_.scatters);
  start(on.get(), std::move(job));
  return {};
}

DeviceResult TestDevice::decode(DeviceStream stream, std::span<DecodeJob> table) {
  if (table.empty()) return {};
  const MutexLock lock(&mutex_);
  const Registration* const of_table = registration_of(table.data());
  if (of_table == nullptr || of_table->access == HostAccess::read_only) {
    return {700, "the table is not in writable registered memory"};  // cudaErrorIllegalAddress
  }
  Job job{{}, {of_table->number}, {}, table, {table.begin(), table.end()}};
  for (const DecodeJob& one : table) {
    for (const std::span<const std::byte> part :
         {std::span(one.hot, hot_bytes_of(one.plane, one.marks)),
          std::span(one.marks, one.marks == nullptr ? 0 : size_t{2} * one.plane.tiles()),
          std::span(one.cold, one.cold == nullptr ? 0 : one.cold_bytes)}) {
      if (part.empty()) continue;
      const Registration* const host = registration_of(part.data());
      if (host == nullptr) {
        counts_.bytes_unregistered += part.size();
        continue;
      }
      job.registrations.insert(host->number);
      if (host->access == HostAccess::read_only) counts_.bytes_from_views += part.size();
    }
  }
  ++counts_.scatters;
  start(stream_of(stream).get(), std::move(job));
  return {};
}

/// Poisons the job's destinations now, if no job before it has to run first.
void TestDevice::start(Stream* stream, Job job) {
  if (stream->idle()) {
    for (const CopyPiece& piece : job.table) std::fill_n(piece.to, piece.bytes, kPoison);
    for (DecodeJob& decode : job.decodes) {
      poison_values(decode);
      decode.damaged = 1;
    }
  }
  stream->add([this, job = std::move(job)]() TERRACE_REQUIRES(mutex_) { run(job); });
}

DeviceResult TestDevice::record(DeviceStream stream, DeviceEvent* out) {
  const MutexLock lock(&mutex_);
  const std::shared_ptr<Stream> on = stream_of(stream);
  *out = new Event{on->end(), on->of_engine};
  return {};
}

DeviceResult TestDevice::wait(DeviceStream stream, DeviceEvent event) {
  const MutexLock lock(&mutex_);
  stream_of(stream)->wait_for(static_cast<Event*>(event)->moment);
  return {};
}

bool TestDevice::passed(DeviceEvent event) {
  const MutexLock lock(&mutex_);
  return static_cast<Event*>(event)->moment.passed();
}

std::chrono::microseconds TestDevice::next_lag() {
  const MutexLock lock(&mutex_);
  random_ = random_ * 6364136223846793005U + 1442695040888963407U;  // Knuth's MMIX generator
  return lag_max_ * static_cast<int64_t>(random_ >> 54) / 1024;
}

DeviceResult TestDevice::synchronize(DeviceEvent event) {
  const int64_t lag_us = next_lag().count();
  const timespec lag{lag_us / 1'000'000, lag_us % 1'000'000 * 1000};
  (void)::nanosleep(&lag, nullptr);  // a signal only shortens it
  const Event& awaited = *static_cast<Event*>(event);
  const MutexLock lock(&mutex_);
  if (awaited.of_engine || engine_threads_.contains(std::this_thread::get_id())) {
    ++counts_.engine_synchronizations;
  }
  awaited.moment.reach();
  return {};
}

void TestDevice::run(const Job& job) {
  size_t alive = 0;
  for (const auto& [address, its] : registered_) alive += job.registrations.count(its.number);
  if (alive == job.registrations.size()) {
    for (const CopyPiece& piece : job.table) std::memcpy(piece.to, piece.from, piece.bytes);
    decode_planes(job.decodes);
    return;
  }
  ++counts_.uses_after_free;
  for (const CopyPiece& piece : job.in_device) std::fill_n(piece.to, piece.bytes, kPoison);
  for (const DecodeJob& decode : job.decodes_at_launch) poison_values(decode);
}

void TestDevice::destroy_event(DeviceEvent event) {
  delete static_cast<Event*>(event);
}
}  // namespace terrace
