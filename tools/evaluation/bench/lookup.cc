// `terrace bench lookup`: looks up batches of keys in a full index, first as fast as possible, then
// at a fixed rate while fetches saturate the connections. The ceiling is messages of the same size
// over a raw socket. Also measures what it costs that the node learns from lookups.
#include <poll.h>

#include <algorithm>
#include <array>

#include "tools/evaluation/bench/rig.h"
#include "tools/evaluation/bench/small_objects.h"
#include "tools/evaluation/bench/socket.h"

namespace terrace {
namespace {
constexpr double kKeysPerSecondMin = 300'000;
constexpr double kPacedP99UsMax = 1'000;
constexpr uint32_t kFetchDepth = 2;
constexpr uint64_t kFrameBytes = 32;  // header
constexpr uint64_t kRequestKeyBytes = 32;
constexpr uint64_t kReplyKeyBytes = 24;
constexpr uint64_t kSpread = 10'007;  // keys from batch to batch, so that CPU caches do not help
constexpr Nanos kLookupPatience = seconds(10);
constexpr double kLearningShareMax = 0.01;
constexpr double kLearningUsPerKeyMax = 1;
constexpr uint32_t kCountingSlices = 20;  // per round, of counted lookups and as many of others

class LookupBench final : public Bench {
 public:
  using Bench::Bench;

 private:
  Status set_up() override {
    if (options_.objects < options_.batch) {
      return error(StatusCode::kInvalidArgument, "--objects: want at least as many as --batch");
    }
    TERRACE_RETURN_IF_ERROR(make_chunks());
    // An object, its header, and the rounding up to a size class.
    const uint64_t small_bytes = 4 * SmallObjects::kBytes * options_.objects;
    TERRACE_RETURN_IF_ERROR(start_node(dram_for(small_bytes + chunks_.source.size())));
    TERRACE_RETURN_IF_ERROR(objects_.open(access_, kFetchDepth));
    TERRACE_RETURN_IF_ERROR(objects_.store(options_.objects, Durability::memory, talk_).status());
    TERRACE_RETURN_IF_ERROR(store_chunks(kFetchDepth));
    TERRACE_RETURN_IF_ERROR(connect(&fetcher_, &chunks_.destination));
    TERRACE_ASSIGN_OR_RETURN(objects_ns_, SmallObjects::open_namespace(&fetcher_.client()));
    TERRACE_RETURN_IF_ERROR(fetch_and_compare(&fetcher_, chunks_.keys).status());
    return objects_.session().expect_in(objects_.keys(), Tier::dram);
  }

  StatusOr<OpId> look_up(Client* client, NamespaceId ns, uint64_t n, bool counted = true) {
    const std::span<const ChunkKey> keys = objects_.keys();
    const uint64_t first = n * kSpread % (keys.size() - options_.batch + 1);
    LookupOptions options;
    options.user_tag = n;
    options.uncounted = !counted;
    return client->lookup(ns, keys.subspan(first, options_.batch), options);
  }

  Status check_found(const Completion& completion) const {
    TERRACE_RETURN_IF_ERROR(completion.status);
    const auto found = std::ranges::count(completion.keys, StatusCode::kOk, &KeyInfo::code);
    if (static_cast<uint64_t>(found) == options_.batch) return ok_status();
    return error(StatusCode::kFailedPrecondition, "only " + std::to_string(found) + " of " +
                                                      std::to_string(options_.batch) +
                                                      " keys of a batch were found");
  }

  StatusOr<LoopResult> closed_loop(const LoopOptions& loop, bool counted) {
    BenchSession& session = objects_.session();
    return session.run(
        loop, [&](uint64_t n) { return look_up(&session.client(), session.ns(), n, counted); });
  }

  /// Adds the rate of keys to the round, and the throughput of their bytes in the messages.
  void add_lookups(const std::string& who, uint64_t lookups, double wall_s, Nanos cpu) {
    const uint64_t keys = lookups * options_.batch;
    report_.rounds.add(who + "keys_per_s", ratio_of(static_cast<double>(keys), wall_s));
    report_.rounds.add(who + "messages",
                       figure_of(keys * (kRequestKeyBytes + kReplyKeyBytes), wall_s, cpu));
  }

  /// The share of its time that the node's loop spends on learning while it answers as many lookups
  /// as it can. Also compares with lookups that do not count, which skip the metrics by client,
  /// too.
  Status learning() {
    TERRACE_ASSIGN_OR_RETURN(const auto before, node_counters());
    TERRACE_ASSIGN_OR_RETURN(const LoopResult busy, closed_loop(timed_loop(), true));
    TERRACE_ASSIGN_OR_RETURN(const auto after, node_counters());
    const auto more = [&](const char* counter) {
      return static_cast<double>(counter_of(after, counter) - counter_of(before, counter));
    };
    report_.rounds.add("learning_share", more("learning_us") / 1e6 / busy.seconds);
    report_.rounds.add("learning_us_per_key",
                       ratio_of(more("learning_us"), more("learned_blocks")));
    const LoopOptions slice{options_.depth, duration_ / (2 * kCountingSlices)};
    for (uint32_t i = 0; i < kCountingSlices; ++i) {
      std::array<double, 2> per_s{};  // not counted, counted
      for (const uint32_t counted : {(i + 1) % 2, i % 2}) {
        TERRACE_ASSIGN_OR_RETURN(const LoopResult result, closed_loop(slice, counted == 1));
        per_s[counted] = ratio_of(static_cast<double>(result.operations), result.seconds);
      }
      counted_ratios_.push_back(ratio_of(per_s[1], per_s[0]));
    }
    return ok_status();
  }

  /// Takes the completions of fetches, which have no keys, and of lookups, which do.
  Status take(uint64_t* paced, uint64_t* fetching, uint64_t* bytes) {
    std::array<Completion, 64> completions;
    const size_t count = fetcher_.client().drain(completions);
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
  Status paced_beside_fetch() {
    const PromptThread generator;
    const Nanos interval = Nanos(seconds(1)) / options_.paced_per_second;
    const auto wanted = static_cast<uint64_t>(duration_ / interval);
    lateness_.assign(wanted, Nanos(0));
    uint64_t submitted = 0, paced = 0, fetching = 0, fetches = 0, bytes = 0;
    const Nanos begin = clock_.now();
    while (submitted < wanted || paced > 0 || fetching > 0) {
      const Nanos now = clock_.now();
      if (now - begin > duration_ + kLookupPatience) {
        return error(StatusCode::kDeadlineExceeded, "paced lookups do not complete");
      }
      for (; submitted < wanted && begin + interval * submitted <= now; ++submitted, ++paced) {
        lateness_[submitted] = clock_.now() - (begin + interval * submitted);
        TERRACE_RETURN_IF_ERROR(look_up(&fetcher_.client(), objects_ns_, submitted).status());
      }
      for (; fetching < kFetchDepth && submitted < wanted; ++fetching, ++fetches) {
        const uint64_t chunk = fetches % chunks_.keys.size();
        TERRACE_RETURN_IF_ERROR(fetcher_.fetch(chunks_.keys[chunk], chunk, chunks_.bytes).status());
      }
      const Nanos next = begin + interval * submitted;
      const Nanos wait = submitted < wanted ? std::max(Nanos(0), next - clock_.now()) : seconds(1);
      const timespec timeout{wait / seconds(1), (wait % seconds(1)).count()};
      pollfd news{fetcher_.client().event_fd(), POLLIN, 0};
      ::ppoll(&news, 1, &timeout, nullptr);
      TERRACE_RETURN_IF_ERROR(take(&paced, &fetching, &bytes));
    }
    report_.rounds.add("fetch_beside_gb_per_s",
                       static_cast<double>(bytes) / 1e9 / seconds_of(clock_.now() - begin));
    report_.tier_bytes[static_cast<size_t>(Tier::dram)] += bytes;
    return ok_status();
  }

  /// The ceiling under the same load.
  Status paced_beside_raw_sockets(PingPongOptions messages) {
    messages.depth = 1;
    messages.interval = Nanos(seconds(1)) / options_.paced_per_second;
    StatusOr<PingPong> paced = PingPong();
    const auto exchange = [&] {
      const PromptThread generator;
      paced = ping_pong_over_sockets(messages);
    };
    TERRACE_RETURN_IF_ERROR(raw_sockets_beside(exchange).status());
    TERRACE_RETURN_IF_ERROR(paced.status());
    raw_paced_.merge(paced->latencies);
    return ok_status();
  }

  Status round() override {
    const PingPongOptions raw{kFrameBytes + options_.batch * kRequestKeyBytes,
                              kFrameBytes + options_.batch * kReplyKeyBytes, options_.depth,
                              duration_};
    TERRACE_ASSIGN_OR_RETURN(const PingPong ceiling, ping_pong_over_sockets(raw));
    add_lookups("ceiling_", ceiling.latencies.count(), ceiling.seconds, ceiling.cpu);
    raw_latencies_.merge(ceiling.latencies);
    Status found;
    LoopOptions loop = timed_loop();
    loop.on_completion = [&](const Completion& done) { found.update(check_found(done)); };
    TERRACE_ASSIGN_OR_RETURN(const LoopResult result, closed_loop(loop, true));
    TERRACE_RETURN_IF_ERROR(found);
    add_lookups("", result.operations, result.seconds, result.cpu);
    report_.rounds.add("p99_us", percentile_us(result.latencies, 990));
    report_.latencies.merge(result.latencies);
    TERRACE_RETURN_IF_ERROR(learning());
    TERRACE_RETURN_IF_ERROR(paced_beside_raw_sockets(raw));
    return paced_beside_fetch();
  }

  Status finish() override {
    Rounds& rounds = report_.rounds;
    report_.name = "lookup";
    report_.ours = rounds.figure("messages");
    report_.set_ceiling("messages of the same size over a raw socket", "ceiling_messages");
    report_.show("raw socket messages", "ceiling_messages");
    report_.bytes_verified = fetcher_.client().statistics().bytes_verified;
    report_.bytes_verified_by = "client (of the fetch beside it; every key was found)";
    report_.extra["objects"] = options_.objects;
    report_.extra["batch"] = options_.batch;
    report_.extra["depth"] = options_.depth;
    report_.extra["loop_threads"] = 1;
    for (const char* field : {"keys_per_s", "ceiling_keys_per_s", "fetch_beside_gb_per_s"}) {
      report_.extra[field] = rounds.value(field);
    }
    report_.extra["ceiling_p99_us"] = percentile_us(raw_latencies_, 990);
    report_.extra["counted_over_uncounted"] = median(counted_ratios_);
    report_.extra["paced_per_s"] = options_.paced_per_second;
    report_.extra["ceiling_paced_p50_us"] = percentile_us(raw_paced_, 500);
    report_.extra["ceiling_paced_p99_us"] = percentile_us(raw_paced_, 990);
    report_.extra["paced_p50_us"] = percentile_us(paced_, 500);
    report_.extra["paced_p99_us"] = percentile_us(paced_, 990);
    report_.extra["paced_p999_us"] = percentile_us(paced_, 999);
    report_.at_least("keys/s of a loop thread", rounds.value("keys_per_s"), kKeysPerSecondMin);
    report_.at_most("p99 us beside a saturating fetch", percentile_us(paced_, 990), kPacedP99UsMax);
    report_.at_most("share of the loop's time that learning takes", rounds.value("learning_share"),
                    kLearningShareMax);
    report_.at_most("us to learn from a key", rounds.value("learning_us_per_key"),
                    kLearningUsPerKeyMax);
    TERRACE_RETURN_IF_ERROR(fetcher_.erase_all(chunks_.keys));
    return objects_.session().erase_all(objects_.keys());
  }

  SmallObjects objects_;
  BenchSession fetcher_;         // fetches and paced lookups, as the client of one engine
  NamespaceId objects_ns_{};     // the objects' namespace, opened by fetcher_
  std::vector<Nanos> lateness_;  // per paced lookup: from its due time to its submission
  Latencies paced_, raw_paced_, raw_latencies_;
  std::vector<double> counted_ratios_;
};
}  // namespace

StatusOr<BenchReport> bench_lookup(const BenchOptions& options, const Globals& globals) {
  return LookupBench(options, globals).run();
}
}  // namespace terrace
