// `terrace bench lookup`: looks up batches of keys in a full index, first as fast as possible, then
// at a fixed rate while fetches saturate the connections. The ceiling is messages of the same size
// over a raw socket. Also measures what it costs that the node learns from lookups.
#include <poll.h>

#include <algorithm>
#include <array>
#include <memory>

#include "base/limits.h"
#include "base/system/prng.h"
#include "tools/cli/child_process.h"
#include "tools/cli/connection.h"
#include "tools/evaluation/bench/bench.h"
#include "tools/evaluation/bench/chunks.h"
#include "tools/evaluation/bench/small_objects.h"
#include "tools/evaluation/bench/socket.h"

namespace terrace {
namespace {
constexpr double kKeysPerSecondMin = 300'000;
constexpr double kPacedP99UsMax = 2'000;
constexpr uint32_t kFetchDepth = 2;
constexpr uint64_t kFrameBytes = 32;  // header
constexpr uint64_t kRequestKeyBytes = 32;
constexpr uint64_t kReplyKeyBytes = 24;
constexpr uint64_t kSpread = 10'007;  // keys from batch to batch, so that CPU caches do not help
constexpr Nanos kLookupPatience = seconds(10);
constexpr double kLearningShareMax = 0.01;
constexpr double kLearningUsPerKeyMax = 1;
constexpr uint32_t kCountingSlices = 20;  // per round, of counted lookups and as many of others

class LookupBench {
 public:
  LookupBench(const LookupBenchOptions& options, const Globals& globals)
      : options_(options), globals_(globals) {}
  StatusOr<BenchReport> run();

 private:
  Status set_up();
  Status round(uint32_t number);
  StatusOr<OpId> look_up(Client* client, NamespaceId ns, uint64_t n, bool counted = true);
  Status check_found(const Completion& completion);
  Status closed_loop(Json* json);
  StatusOr<double> lookups_per_s(bool counted, Nanos duration);
  Status learning(Json* json);
  Status paced_beside_fetch(Json* json);
  Status take(uint64_t* paced, uint64_t* fetching, uint64_t* bytes);
  Figure figure_of_keys(double keys, double seconds, double cpu_seconds) const;
  void finish();

  const LookupBenchOptions options_;
  const Globals globals_;
  ChunkBenchOptions chunk_options_;
  ChunkRig rig_;  // has the node, and the chunks for the fetches
  std::vector<ChunkKey> chunk_keys_;
  std::unique_ptr<SmallObjects> objects_;
  std::unique_ptr<BenchSession> fetcher_;  // fetches and paced lookups, as the client of one engine
  NamespaceId objects_ns_{};               // the objects' namespace, opened by fetcher_
  std::vector<Nanos> lateness_;            // per paced lookup: from its due time to its submission
  Latencies latencies_, paced_, raw_latencies_;
  std::vector<double> keys_per_s_, ceiling_keys_per_s_, fetch_gb_per_s_;
  std::vector<double> counted_ratios_, learning_shares_, learning_us_per_key_;
  std::vector<Figure> ours_, ceiling_;
  uint64_t fetched_bytes_ = 0;
  BenchReport report_;
};

Status LookupBench::set_up() {
  chunk_options_.connections = options_.connections;
  chunk_options_.rounds = options_.rounds;
  chunk_options_.seconds_per_round = options_.seconds_per_round;
  chunk_options_.directory = options_.directory;
  chunk_options_.working_set_mib = 256;
  BenchNodeOptions node;
  // An object, its header, and the rounding up to a size class.
  const uint64_t small_bytes = options_.objects * 4 * SmallObjects::kBytes;
  node.dram_bytes = dram_for(small_bytes + chunk_options_.working_set_mib * kMiB);
  TERRACE_ASSIGN_OR_RETURN(rig_, make_chunk_rig(chunk_options_, globals_, node));
  TERRACE_ASSIGN_OR_RETURN(
      objects_, SmallObjects::open(rig_.node->globals(), options_.connections, kFetchDepth));
  TERRACE_RETURN_IF_ERROR(
      objects_->store(options_.objects, Durability::memory, !globals_.json).status());
  chunk_keys_ = bench_keys(rig_.run, 0, rig_.chunks);
  {
    TERRACE_ASSIGN_OR_RETURN(const auto loader,
                             open_session(rig_, chunk_options_, rig_.source.span(), true));
    LoopOptions loop;
    loop.operations_max = chunk_keys_.size();
    TERRACE_RETURN_IF_ERROR(loader
                                ->run(loop,
                                      [&](uint64_t n) {
                                        return loader->put(chunk_keys_[n], n, rig_.chunk_bytes,
                                                           Durability::memory);
                                      })
                                .status());
  }
  TERRACE_ASSIGN_OR_RETURN(fetcher_,
                           open_session(rig_, chunk_options_, rig_.destination.span(), true));
  TERRACE_ASSIGN_OR_RETURN(objects_ns_, SmallObjects::open_namespace(&fetcher_->client()));
  TERRACE_RETURN_IF_ERROR(fetch_and_compare(&rig_, fetcher_.get(), chunk_keys_).status());
  return objects_->session().expect_in(objects_->keys(), Tier::dram);
}

StatusOr<OpId> LookupBench::look_up(Client* client, NamespaceId ns, uint64_t n, bool counted) {
  const std::span<const ChunkKey> keys = objects_->keys();
  const uint64_t first = n * kSpread % (keys.size() - options_.batch + 1);
  LookupOptions options;
  options.user_tag = n;
  options.uncounted = !counted;
  return client->lookup(ns, keys.subspan(first, options_.batch), options);
}

Status LookupBench::check_found(const Completion& completion) {
  TERRACE_RETURN_IF_ERROR(completion.status);
  const auto found = std::count_if(completion.keys.begin(), completion.keys.end(),
                                   [](const KeyInfo& k) { return k.code == StatusCode::kOk; });
  if (static_cast<uint64_t>(found) == options_.batch) return ok_status();
  return error(StatusCode::kFailedPrecondition, "only " + std::to_string(found) + " of " +
                                                    std::to_string(options_.batch) +
                                                    " keys of a batch were found");
}

Figure LookupBench::figure_of_keys(double keys, double seconds, double cpu_seconds) const {
  const double gb = keys * static_cast<double>(kRequestKeyBytes + kReplyKeyBytes) / 1e9;
  return {.gb_per_s = ratio_of(gb, seconds), .cpu_s_per_gb = ratio_of(cpu_seconds, gb)};
}

Status LookupBench::closed_loop(Json* json) {
  Status found;
  LoopOptions loop;
  loop.depth = options_.depth;
  loop.duration = rig_.duration;
  loop.on_completion = [&](const Completion& c) { found.update(check_found(c)); };
  const Nanos cpu = rig_.node->cpu_time();
  TERRACE_ASSIGN_OR_RETURN(
      const LoopResult result, objects_->session().run(loop, [this](uint64_t n) {
        return look_up(&objects_->session().client(), objects_->session().ns(), n);
      }));
  TERRACE_RETURN_IF_ERROR(found);
  const double keys = static_cast<double>(result.operations * options_.batch);
  ours_.push_back(figure_of_keys(keys, result.seconds, seconds_of(rig_.node->cpu_time() - cpu)));
  keys_per_s_.push_back(ratio_of(keys, result.seconds));
  latencies_.merge(result.latencies);
  (*json)["keys_per_s"] = keys_per_s_.back();
  (*json)["p99_us"] = microseconds_of(result.latencies.percentile(990));
  return ok_status();
}

StatusOr<double> LookupBench::lookups_per_s(bool counted, Nanos duration) {
  LoopOptions loop;
  loop.depth = options_.depth;
  loop.duration = duration;
  BenchSession& session = objects_->session();
  TERRACE_ASSIGN_OR_RETURN(const LoopResult result, session.run(loop, [&](uint64_t n) {
    return look_up(&session.client(), session.ns(), n, counted);
  }));
  return ratio_of(static_cast<double>(result.operations), result.seconds);
}

/// The share of its time that the node's loop spends on learning while it answers as many lookups
/// as it can. Also compares with lookups that do not count, which skip the metrics by client, too.
Status LookupBench::learning(Json* json) {
  const SystemClock clock;
  TERRACE_ASSIGN_OR_RETURN(const auto before, node_status(rig_.node->globals()));
  const Nanos begin = clock.now();
  TERRACE_RETURN_IF_ERROR(lookups_per_s(true, rig_.duration).status());
  const double passed_us = microseconds_of(clock.now() - begin);
  TERRACE_ASSIGN_OR_RETURN(const auto after, node_status(rig_.node->globals()));
  const auto more = [&](const char* counter) {
    return static_cast<double>(counter_of(after, counter) - counter_of(before, counter));
  };
  learning_shares_.push_back(more("learning_us") / passed_us);
  learning_us_per_key_.push_back(ratio_of(more("learning_us"), more("learned_blocks")));
  (*json)["learning_share"] = learning_shares_.back();
  const Nanos slice = rig_.duration / (2 * kCountingSlices);
  for (uint32_t i = 0; i < kCountingSlices; ++i) {
    const bool first = i % 2 == 0;
    TERRACE_ASSIGN_OR_RETURN(const double one, lookups_per_s(first, slice));
    TERRACE_ASSIGN_OR_RETURN(const double other, lookups_per_s(!first, slice));
    counted_ratios_.push_back(first ? ratio_of(one, other) : ratio_of(other, one));
  }
  return ok_status();
}

/// Takes the completions of fetches, which have no keys, and of lookups, which do.
Status LookupBench::take(uint64_t* paced, uint64_t* fetching, uint64_t* bytes) {
  std::array<Completion, 64> completions;
  const size_t count = fetcher_->client().drain(completions);
  for (const Completion& completion : std::span(completions).first(count)) {
    TERRACE_RETURN_IF_ERROR(completion.status);
    if (completion.keys.empty()) {
      --*fetching;
      *bytes += completion.bytes;
      continue;
    }
    --*paced;
    TERRACE_RETURN_IF_ERROR(check_found(completion));
    paced_.record(lateness_[completion.user_tag] + completion.elapsed);
  }
  return ok_status();
}

/// An open loop: lookups are due at a fixed rate, whether or not earlier ones were answered.
/// Latencies count from the due time.
Status LookupBench::paced_beside_fetch(Json* json) {
  const SystemClock clock;
  const PromptThread generator;
  const Nanos interval = Nanos(seconds(1)) / options_.paced_per_second;
  const auto wanted = static_cast<uint64_t>(rig_.duration / interval);
  lateness_.assign(wanted, Nanos(0));
  uint64_t submitted = 0, paced = 0, fetching = 0, fetches = 0, bytes = 0;
  const Nanos begin = clock.now();
  while (submitted < wanted || paced > 0 || fetching > 0) {
    const Nanos now = clock.now();
    if (now - begin > rig_.duration + kLookupPatience) {
      return error(StatusCode::kDeadlineExceeded, "paced lookups do not complete");
    }
    for (; submitted < wanted && begin + interval * submitted <= now; ++submitted, ++paced) {
      lateness_[submitted] = clock.now() - (begin + interval * submitted);
      TERRACE_RETURN_IF_ERROR(look_up(&fetcher_->client(), objects_ns_, submitted).status());
    }
    for (; fetching < kFetchDepth && submitted < wanted; ++fetching, ++fetches) {
      const uint64_t chunk = fetches % chunk_keys_.size();
      TERRACE_RETURN_IF_ERROR(
          fetcher_->fetch(chunk_keys_[chunk], chunk, rig_.chunk_bytes).status());
    }
    const Nanos next = begin + interval * submitted;
    const Nanos wait = submitted < wanted ? std::max(Nanos(0), next - clock.now()) : seconds(1);
    const timespec timeout{wait / seconds(1), (wait % seconds(1)).count()};
    pollfd news{fetcher_->client().event_fd(), POLLIN, 0};
    ::ppoll(&news, 1, &timeout, nullptr);
    TERRACE_RETURN_IF_ERROR(take(&paced, &fetching, &bytes));
  }
  const double gb = static_cast<double>(bytes) / 1e9;
  fetch_gb_per_s_.push_back(gb / seconds_of(clock.now() - begin));
  fetched_bytes_ += bytes;
  (*json)["fetch_beside_gb_per_s"] = fetch_gb_per_s_.back();
  return ok_status();
}

Status LookupBench::round(uint32_t number) {
  Json json = {{"round", number}};
  PingPongOptions raw;
  raw.request_bytes = kFrameBytes + options_.batch * kRequestKeyBytes;
  raw.reply_bytes = kFrameBytes + options_.batch * kReplyKeyBytes;
  raw.depth = options_.depth;
  raw.duration = rig_.duration;
  TERRACE_ASSIGN_OR_RETURN(const PingPong ceiling, ping_pong_over_sockets(raw));
  const double keys = static_cast<double>(ceiling.round_trips * options_.batch);
  ceiling_.push_back(figure_of_keys(keys, ceiling.seconds, ceiling.cpu_seconds));
  ceiling_keys_per_s_.push_back(ratio_of(keys, ceiling.seconds));
  raw_latencies_.merge(ceiling.latencies);
  json["ceiling_keys_per_s"] = ceiling_keys_per_s_.back();
  TERRACE_RETURN_IF_ERROR(closed_loop(&json));
  TERRACE_RETURN_IF_ERROR(learning(&json));
  TERRACE_RETURN_IF_ERROR(paced_beside_fetch(&json));
  report_.rounds.push_back(json);
  return ok_status();
}

void LookupBench::finish() {
  report_.name = "lookup";
  report_.ours = median(ours_);
  report_.ceiling = median(ceiling_);
  report_.ceiling_name = "messages of the same size over a raw socket";
  report_.competitors.push_back({"raw socket messages", report_.ceiling});
  report_.latencies = latencies_;
  report_.bytes_verified = fetcher_->client().statistics().bytes_verified;
  report_.bytes_verified_by = "client (of the fetch beside it; every key was found)";
  report_.tier_bytes[static_cast<size_t>(Tier::dram)] = fetched_bytes_;
  const double p99 = microseconds_of(paced_.percentile(990));
  report_.extra["objects"] = options_.objects;
  report_.extra["batch"] = options_.batch;
  report_.extra["depth"] = options_.depth;
  report_.extra["loop_threads"] = 1;
  report_.extra["keys_per_s"] = median(keys_per_s_);
  report_.extra["ceiling_keys_per_s"] = median(ceiling_keys_per_s_);
  report_.extra["ceiling_p99_us"] = microseconds_of(raw_latencies_.percentile(990));
  report_.extra["counted_over_uncounted"] = median(counted_ratios_);
  report_.extra["paced_per_s"] = options_.paced_per_second;
  report_.extra["paced_p50_us"] = microseconds_of(paced_.percentile(500));
  report_.extra["paced_p99_us"] = p99;
  report_.extra["paced_p999_us"] = microseconds_of(paced_.percentile(999));
  report_.extra["fetch_beside_gb_per_s"] = median(fetch_gb_per_s_);
  report_.bars.push_back(
      {"keys/s of a loop thread", median(keys_per_s_), Bar::Sense::at_least, kKeysPerSecondMin});
  report_.bars.push_back(
      {"p99 us beside a saturating fetch", p99, Bar::Sense::at_most, kPacedP99UsMax});
  report_.bars.push_back({"share of the loop's time that learning takes", median(learning_shares_),
                          Bar::Sense::at_most, kLearningShareMax});
  report_.bars.push_back({"us to learn from a key", median(learning_us_per_key_),
                          Bar::Sense::at_most, kLearningUsPerKeyMax});
}

StatusOr<BenchReport> LookupBench::run() {
  if (options_.batch == 0 || options_.batch > kKeysPerRequestMax ||
      options_.objects < options_.batch) {
    return error(StatusCode::kInvalidArgument,
                 "--batch: want 1 to 512, and at least as many --objects");
  }
  TERRACE_RETURN_IF_ERROR(set_up());
  Progress progress("bench lookup", options_.rounds, !globals_.json);
  for (uint32_t i = 0; i < options_.rounds; ++i) {
    progress.show(i, "round " + std::to_string(i + 1));
    TERRACE_RETURN_IF_ERROR(round(i + 1));
  }
  finish();
  TERRACE_RETURN_IF_ERROR(fetcher_->erase_all(chunk_keys_));
  TERRACE_RETURN_IF_ERROR(objects_->session().erase_all(objects_->keys()));
  return std::move(report_);
}
}  // namespace

StatusOr<BenchReport> bench_lookup(const LookupBenchOptions& options, const Globals& globals) {
  LookupBench bench(options, globals);
  return bench.run();
}
}  // namespace terrace
