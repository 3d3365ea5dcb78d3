#include "tools/evaluation/bench/session.h"

#include <poll.h>

#include <algorithm>
#include <fstream>
#include <numeric>

#include "base/system/prng.h"
#include "tools/cli/child_process.h"
#include "tools/cli/connection.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
constexpr size_t kDrainMax = 64;
constexpr milliseconds kStuck{30'000};  // a run fails after this time without a completion

/// CPU time of a node's data loop. The file of a process counts only its main thread, which runs
/// that loop. 0: the kernel does not count it.
Nanos loop_cpu_time(pid_t node) {
  int64_t ran_ns = 0;
  if (node >= 0) std::ifstream("/proc/" + std::to_string(node) + "/schedstat") >> ran_ns;
  return Nanos(ran_ns);
}
}  // namespace

void LoopResult::add(const LoopResult& other) {
  operations += other.operations;
  refused += other.refused;
  bytes += other.bytes;
  for (size_t i = 0; i < kTierCount; ++i) tier_bytes[i] += other.tier_bytes[i];
  seconds += other.seconds;
  cpu += other.cpu;
  node_cpu += other.node_cpu;
  loop_cpu += other.loop_cpu;
  latencies.merge(other.latencies);
}

Figure LoopResult::figure() const {
  return figure_of(bytes, seconds, cpu);
}

double LoopResult::per_gb(Nanos time) const {
  return time == Nanos(0) ? kNotMeasured : figure_of(bytes, seconds, time).cpu_s_per_gb;
}

Status LoopResult::expect_from(Tier tier) const {
  const uint64_t from_tier = tier_bytes[static_cast<size_t>(tier)];
  if (from_tier == bytes) return ok_status();
  return error(StatusCode::kFailedPrecondition, "only " + human_bytes(from_tier) + " of " +
                                                    human_bytes(bytes) + " came from " +
                                                    name_of(tier));
}

Status BenchSession::open(const NodeAccess& node, const std::string& name,
                          const Fingerprint& fingerprint, std::span<std::byte> memory,
                          bool verify) {
  client_.reset();
  node_ = node;
  TERRACE_ASSIGN_OR_RETURN(ClientConfig config, client_config(node.globals));
  config.data_connections = node.connections;
  config.verify = verify;
  TERRACE_ASSIGN_OR_RETURN(client_, Client::open(config));
  TERRACE_ASSIGN_OR_RETURN(ns_, client_->open_namespace(name, fingerprint));
  if (memory.empty()) return ok_status();
  TERRACE_ASSIGN_OR_RETURN(region_, client_->register_memory(memory));
  return ok_status();
}

StatusOr<LoopResult> BenchSession::run(const LoopOptions& options, const Submit& submit) {
  LoopResult result;
  std::array<Completion, kDrainMax> completions;
  Status status;
  const Nanos loop_cpu = loop_cpu_time(node_.pid);
  const Stopwatch watch(node_.pid);
  Nanos last_progress{0};
  uint64_t submitted = 0;
  uint64_t in_flight = 0;
  const auto more = [&] {
    return status.ok() && submitted < options.operations_max &&
           (options.duration.count() == 0 || watch.elapsed() < options.duration);
  };
  for (;;) {
    while (in_flight < options.depth && more()) {
      const StatusOr<OpId> op = submit(submitted);
      status.update(op.status());
      if (!op.ok()) break;
      ++submitted;
      ++in_flight;
    }
    if (in_flight == 0) break;
    pollfd poll{client_->event_fd(), POLLIN, 0};
    ::poll(&poll, 1, static_cast<int>(kStuck.count()));
    const size_t count = client_->drain(completions);
    for (const Completion& completion : std::span(completions).first(count)) {
      --in_flight;
      if (options.on_completion) options.on_completion(completion);
      ++result.operations;
      const bool refused = completion.status.code() == StatusCode::kResourceExhausted;
      if (refused && !options.refusals_fail) {
        ++result.refused;
        continue;
      }
      status.update(completion.status);
      result.bytes += completion.bytes;
      for (size_t t = 0; t < kTierCount; ++t) result.tier_bytes[t] += completion.tier_bytes[t];
      result.latencies.record(completion.elapsed);
    }
    if (count > 0) last_progress = watch.elapsed();
    if (watch.elapsed() - last_progress > kStuck) {
      return error(StatusCode::kDeadlineExceeded, "operations in flight do not complete");
    }
  }
  result.seconds = seconds_of(watch.elapsed());
  result.cpu = watch.cpu();
  result.node_cpu = watch.other_cpu();
  result.loop_cpu = loop_cpu_time(node_.pid) - loop_cpu;
  if (!status.ok()) return status;
  return result;
}

StatusOr<Completion> BenchSession::wait(const StatusOr<OpId>& op) {
  TERRACE_RETURN_IF_ERROR(op.status());
  const milliseconds timeout = milliseconds(node_.globals.timeout_ms) + kStuck;
  TERRACE_ASSIGN_OR_RETURN(Completion completion, client_->wait(*op, timeout));
  TERRACE_RETURN_IF_ERROR(completion.status);
  return completion;
}

StatusOr<OpId> BenchSession::fetch(const ChunkKey& key, uint64_t place, uint64_t bytes_each) {
  const Fragment whole{0, region_, place * bytes_each, bytes_each};
  const FetchItem item{key, {&whole, 1}};
  return client_->fetch(ns_, {&item, 1}, {});
}

StatusOr<OpId> BenchSession::fetch(std::span<const ChunkKey> keys, uint64_t place,
                                   uint64_t bytes_each) {
  std::vector<Fragment> wholes;
  for (size_t i = 0; i < keys.size(); ++i) {
    wholes.push_back({0, region_, (place + i) * bytes_each, bytes_each});
  }
  std::vector<FetchItem> items;
  for (size_t i = 0; i < keys.size(); ++i) items.push_back({keys[i], {&wholes[i], 1}});
  return client_->fetch(ns_, items, {});
}

StatusOr<OpId> BenchSession::put(const ChunkKey& key, uint64_t place, uint64_t bytes_each,
                                 Durability durability) {
  const Fragment whole{0, region_, place * bytes_each, bytes_each};
  const PutItem item{key, {}, std::span(&whole, 1), {}};
  PutOptions options;
  options.durability = durability;
  return client_->put(ns_, std::span(&item, 1), options);
}

Status BenchSession::erase_all(std::span<const ChunkKey> keys) {
  for (size_t at = 0; at < keys.size(); at += kKeysPerRequestMax) {
    const auto some = keys.subspan(at, std::min<size_t>(kKeysPerRequestMax, keys.size() - at));
    Status erased = wait(client_->erase(ns_, some, {})).status();
    if (!erased.ok() && erased.code() != StatusCode::kNotFound) return erased;
  }
  return ok_status();
}

Status BenchSession::expect_in(std::span<const ChunkKey> keys, Tier tier) {
  for (size_t at = 0; at < keys.size(); at += kKeysPerRequestMax) {
    const auto some = keys.subspan(at, std::min<size_t>(kKeysPerRequestMax, keys.size() - at));
    TERRACE_ASSIGN_OR_RETURN(const Completion completion, wait(client_->lookup(ns_, some, {})));
    for (size_t i = 0; i < completion.keys.size(); ++i) {
      if ((completion.keys[i].tiers & mask_of(tier)) != 0) continue;
      return error(StatusCode::kFailedPrecondition,
                   "object " + std::to_string(at + i) + " lies in " +
                       tiers_text(completion.keys[i].tiers) + ", not in " + name_of(tier));
    }
  }
  return ok_status();
}

std::vector<ChunkKey> bench_keys(uint64_t run, uint64_t first, size_t count) {
  std::vector<ChunkKey> keys;
  keys.reserve(count);
  const std::string prefix = "terrace bench " + std::to_string(run) + " ";
  for (size_t i = 0; i < count; ++i) keys.push_back(sha256(prefix + std::to_string(first + i)));
  return keys;
}

uint64_t random_run() {
  uint64_t run = 0;
  secure_random(std::as_writable_bytes(std::span(&run, 1)));
  return run;
}

std::vector<uint32_t> scattered_blocks(size_t count) {
  std::vector<uint32_t> blocks(count);
  std::iota(blocks.begin(), blocks.end(), 0);
  Prng prng(1);
  for (size_t i = count; i > 1; --i) std::swap(blocks[i - 1], blocks[prng.below(i)]);
  return blocks;
}

StatusOr<Fingerprint> chunk_fingerprint(uint64_t bytes, uint32_t layers) {
  // 8 KV heads of 128 in bf16: 2 KiB per token and plane.
  constexpr uint64_t kTokenBytes = 2048;
  const uint64_t per_token = uint64_t{layers} * 2 * kTokenBytes;
  if (layers == 0 || bytes == 0 || bytes % per_token != 0) {
    return error(StatusCode::kInvalidArgument,
                 "chunks of " + human_bytes(bytes) + " in " + std::to_string(layers) +
                     " layers: want a multiple of " + human_bytes(per_token));
  }
  Fingerprint fingerprint;
  fingerprint.model_id = "bench";
  LayerGeometry layer;
  layer.kv_heads = 8;
  layer.head_dim = 128;
  fingerprint.geometry.tokens_per_chunk = static_cast<uint32_t>(bytes / per_token);
  fingerprint.geometry.layers.assign(layers, layer);
  fingerprint.geometry.ropes.resize(1);
  TERRACE_RETURN_IF_ERROR(fingerprint.validate());
  return fingerprint;
}
}  // namespace terrace
