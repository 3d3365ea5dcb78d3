// `terrace demo --tiers`: moves a set of objects through all tiers of a real node and back. Also
// shows a kill of the node, a TTL, pins and an erase.
#include <map>

#include "tools/evaluation/demo/demo.h"
#include "tools/evaluation/demo/tier_calls.h"

namespace terrace {
namespace {

constexpr size_t kDocuments = 8;
constexpr size_t kFillersMax = 400;               // to push the set down by one tier
constexpr milliseconds kTierDemoPatience{8'000};  // for background work
constexpr milliseconds kTierDemoPause{20};        // so that background work can continue

/// The number of objects by the tiers that hold them, as tiers_of() names them.
using TierPlaces = std::map<std::string, size_t>;

size_t fastest_in(const TierPlaces& places, const std::string& tier) {
  size_t all = 0;
  for (const auto& [tiers, count] : places) all += tiers.starts_with(tier) ? count : 0;
  return all;
}

bool left_because(const proto::ExplainReply& said, const std::string& reason) {
  return !said.departures().empty() && said.departures(0).reason() == reason;
}

std::string counted(const TierPlaces& places) {
  std::string text;
  for (const auto& [where, count] : places) {
    text += (text.empty() ? "" : "; ") + std::to_string(count) + " in " + where;
  }
  return text;
}

class TierDemo final : public Demo {
 public:
  using Demo::Demo;

 private:
  /// The node has a keeper, so that the contents of its DRAM tier survive a kill.
  Status start() {
    TERRACE_ASSIGN_OR_RETURN(const std::string shared, node_.make_shared_directory());
    node_.options().dram_bytes = 16 * kMiB;
    node_.options().nvme_bytes = 48 * kMiB;
    // `lru`, because the demo is too short for the policy `value` to learn from it, and because the
    // least recently used objects should move to slower tiers.
    node_.options().flags = {"--policy",
                             "lru",
                             "--slab-bytes",
                             "8MiB",
                             "--shared-directory",
                             shared,
                             "--shared-bytes-max",
                             "1GiB",
                             "--shared-list-period-ms",
                             "200",
                             "--warm-restart",
                             "keeper",
                             "--keeper-linger-s",
                             "10",
                             "--scrub-period-s",
                             "0",
                             "--promote-hits",
                             "1",
                             "--namespace-pinned-bytes-max",
                             "2MiB"};
    TERRACE_RETURN_IF_ERROR(node_.start());
    node_.keep_port();
    say("node " + node_.process().endpoint() + " with dram, nvme and a shared directory\n");
    return calls_.connect(node_.process().endpoint());
  }

  /// Prints the state of the tiers, and which of them hold the set.
  Status show(const std::string& title) {
    TERRACE_ASSIGN_OR_RETURN(const proto::TierStatusReply status, calls_.tiers());
    TERRACE_ASSIGN_OR_RETURN(const auto where, places());
    Table table({"tier", "used", "capacity", "objects", "evicted", "health"});
    for (const auto& tier : status.tiers()) {
      table.add({tier.tier(), human_bytes(tier.used_bytes()), human_bytes(tier.capacity_bytes()),
                 human_count(tier.objects()), human_count(tier.evictions()), tier.health()});
    }
    say("\n" + title + "\n" + table.text() + "the set: " + counted(where) + "\n");
    return ok_status();
  }

  StatusOr<TierPlaces> places() {
    TierPlaces out;
    for (const std::string& name : set_) {
      TERRACE_ASSIGN_OR_RETURN(const proto::ExplainReply said, calls_.explain(name));
      ++out[tiers_of(said)];
    }
    return out;
  }

  /// Returns what `explain` says about the object as soon as it satisfies `wanted`, or in the end.
  StatusOr<proto::ExplainReply> wait_until(const std::string& name,
                                           bool (*wanted)(const proto::ExplainReply&)) {
    const Nanos deadline = clock_.now() + kTierDemoPatience;
    for (;; pause_for(kTierDemoPause)) {
      StatusOr<proto::ExplainReply> said = calls_.explain(name);
      if (!said.ok() || wanted(*said) || clock_.now() >= deadline) return said;
    }
  }

  Status store() {
    for (size_t i = 0; i < kDocuments; ++i) {
      set_.push_back("document-" + std::to_string(i));
      TERRACE_RETURN_IF_ERROR(calls_.put(set_.back(), Durability::memory));
    }
    Retention pinned;
    pinned.pin = true;
    pinned.type = "system";
    TERRACE_RETURN_IF_ERROR(calls_.put("pinned", Durability::memory, pinned));
    TERRACE_RETURN_IF_ERROR(show("stored, " + std::to_string(kDocuments) + " documents of 1 MiB"));
    TERRACE_ASSIGN_OR_RETURN(const auto where, places());
    check("stored in dram", fastest_in(where, "dram") == kDocuments, counted(where));
    return ok_status();  // without reading the set, because a use would delay its eviction
  }

  /// Puts new objects until all of the set is in `to` and in no faster tier.
  Status sink(const std::string& to) {
    for (size_t i = 0; i < kFillersMax; ++i) {
      TERRACE_ASSIGN_OR_RETURN(const auto where, places());
      if (fastest_in(where, to) == kDocuments) return ok_status();
      Status put = calls_.put("filler-" + std::to_string(fillers_++), Durability::memory);
      // A full node may refuse a put until it has written other objects to NVMe.
      if (!put.ok() && put.code() != StatusCode::kResourceExhausted) return put;
      pause_for(kTierDemoPause);
    }
    return ok_status();
  }

  Status sink_to_nvme() {
    TERRACE_RETURN_IF_ERROR(sink("nvme"));
    TERRACE_RETURN_IF_ERROR(show("pushed out of dram by " + std::to_string(fillers_) + " others"));
    TERRACE_ASSIGN_OR_RETURN(const auto where, places());
    TERRACE_ASSIGN_OR_RETURN(const proto::ExplainReply said, calls_.explain(set_[0]));
    const bool known = left_because(said, "evicted") && said.departures(0).tier() == "dram" &&
                       !said.departures(0).last();
    check("sank from dram to nvme", fastest_in(where, "nvme") == kDocuments, counted(where));
    check("explain says it was evicted from dram", known,
          known ? "and that a slower tier still has a copy" : "it does not");
    return ok_status();
  }

  Status sink_to_shared() {
    TERRACE_RETURN_IF_ERROR(sink("shared"));
    TERRACE_RETURN_IF_ERROR(show("pushed out of nvme by " + std::to_string(fillers_) + " others"));
    TERRACE_ASSIGN_OR_RETURN(const auto where, places());
    check("sank from nvme to the shared directory", fastest_in(where, "shared") == kDocuments,
          counted(where));
    return read_set("from the shared directory", Tier::shared);
  }

  /// Reads the set and compares every byte. `from`: the tier that must deliver it. Loads from the
  /// shared tier go through DRAM, so they are recognised by the shared tier's own count of read
  /// bytes.
  Status read_set(const std::string& when, Tier from) {
    size_t right = 0;
    uint64_t bytes = 0, hits = 0;
    TERRACE_ASSIGN_OR_RETURN(const proto::TierStatusReply before, calls_.tiers());
    for (const std::string& name : set_) {
      const StatusOr<TierCalls::Read> read = calls_.get(name);
      if (!read.ok()) {
        check("read " + when, false, name + ": " + read.status().to_string());
        return ok_status();
      }
      right += read->wrong_bytes == 0 ? 1 : 0;
      bytes += TierCalls::kObjectBytes;
      hits += read->tier_bytes[static_cast<size_t>(from)];
    }
    if (from == Tier::shared) {
      TERRACE_ASSIGN_OR_RETURN(const proto::TierStatusReply after, calls_.tiers());
      const auto reads = [](const proto::TierStatusReply& status) {
        uint64_t count = 0;
        for (const auto& tier : status.tiers()) {
          if (tier.tier() == "shared") count = tier.read_bytes();
        }
        return count;
      };
      hits = reads(after) - reads(before);
    }
    check("every byte right, " + when, right == set_.size() && hits == bytes,
          human_bytes(bytes) + " compared, " + human_bytes(hits) + " of them " + when);
    return ok_status();
  }

  Status kill() {
    Retention brief;
    brief.ttl = std::chrono::seconds(4);
    TERRACE_RETURN_IF_ERROR(calls_.put("brief", Durability::nvme, brief));
    TERRACE_ASSIGN_OR_RETURN(const auto before, places());
    say("\nkilling the node (SIGKILL); a keeper holds its dram ...\n");
    const Nanos killed = clock_.now();
    TERRACE_RETURN_IF_ERROR(node_.start());
    TERRACE_RETURN_IF_ERROR(calls_.connect(node_.process().endpoint()));
    const Nanos took = clock_.now() - killed;
    TERRACE_RETURN_IF_ERROR(
        show("a new node over what the killed one left, after " + human_duration(took)));
    TERRACE_ASSIGN_OR_RETURN(const auto after, places());
    check("dram survives SIGKILL", fastest_in(after, "dram") == kDocuments,
          counted(after) + "; before: " + counted(before) + "; " + human_duration(took));
    return read_set("from dram after the kill", Tier::dram);
  }

  Status erase() {
    const std::string name = set_.back();
    TERRACE_RETURN_IF_ERROR(calls_.erase(name));
    TERRACE_ASSIGN_OR_RETURN(const proto::ExplainReply said, calls_.explain(name));
    const StatusOr<TierCalls::Read> read = calls_.get(name);
    const bool erased = left_because(said, "erased");
    check("erased everywhere",
          !said.here() && erased && read.status().code() == StatusCode::kNotFound,
          "in " + tiers_of(said) + "; explain: " + (erased ? "erased" : "nothing"));
    set_.pop_back();
    return ok_status();
  }

  Status expire() {
    const auto expired = [](const proto::ExplainReply& said) {
      return left_because(said, "expired");
    };
    const auto gone = [](const proto::ExplainReply& said) { return !said.here(); };
    TERRACE_ASSIGN_OR_RETURN(const proto::ExplainReply unread, wait_until("brief", expired));
    const StatusOr<TierCalls::Read> read = calls_.get("brief");  // also removes a shared copy
    TERRACE_ASSIGN_OR_RETURN(const proto::ExplainReply said, wait_until("brief", gone));
    uint32_t misses = 0;
    for (const auto& departure : said.departures()) misses += departure.misses();
    const bool counted_miss = expired(said) && misses > 0;
    check("a ttl of 4 s ends, through the kill",
          expired(unread) && gone(said) && counted_miss &&
              read.status().code() == StatusCode::kNotFound,
          counted_miss ? "expired, and a counted miss since" : "still there, or not said");
    return ok_status();
  }

  Status pins() {
    TERRACE_ASSIGN_OR_RETURN(const proto::ExplainReply said, calls_.explain("pinned"));
    const bool local = tiers_of(said).starts_with("dram") || tiers_of(said).starts_with("nvme");
    check("the pinned one never left the node", local && said.pinned(),
          "in " + tiers_of(said) + " after " + std::to_string(fillers_) +
              " MiB of others and a kill");
    const Status second = calls_.pin(set_[0], true);
    const Status third = calls_.pin(set_[1], true);
    check("pins stop at the quota", second.ok() && third.code() == StatusCode::kResourceExhausted,
          third.message());
    TERRACE_RETURN_IF_ERROR(calls_.pin(set_[0], false));
    const StatusOr<TierCalls::Read> read = calls_.get("pinned");
    check("its bytes are right", read.ok() && read->wrong_bytes == 0, "1 MiB compared");
    return ok_status();
  }

  Status administer() {
    const Status moved = calls_.move(set_[0], "nvme");
    TERRACE_ASSIGN_OR_RETURN(const proto::ExplainReply below, calls_.explain(set_[0]));
    const Status back = calls_.move(set_[0], "dram");
    TERRACE_ASSIGN_OR_RETURN(const proto::ExplainReply above, calls_.explain(set_[0]));
    check("moved to nvme and back to dram",
          moved.ok() && back.ok() && tiers_of(below).starts_with("nvme") &&
              tiers_of(above).starts_with("dram"),
          "in " + tiers_of(below) + ", then in " + tiers_of(above) +
              (moved.ok() && back.ok() ? "" : "; " + moved.to_string() + "; " + back.to_string()));
    TERRACE_ASSIGN_OR_RETURN(const proto::ClearProgress cleared, calls_.clear());
    TERRACE_ASSIGN_OR_RETURN(const auto where, places());
    TERRACE_ASSIGN_OR_RETURN(const proto::ExplainReply said, calls_.explain("pinned"));
    check("cleared but for what is pinned",
          cleared.over() && cleared.failed() == 0 && cleared.kept() == 1 && said.here() &&
              fastest_in(where, "none") == set_.size(),
          human_count(cleared.cleared()) + " objects cleared, " + human_count(cleared.kept()) +
              " kept; the set: " + counted(where));
    return show("cleared");
  }

  Status steps() override {
    TERRACE_RETURN_IF_ERROR(start());
    TERRACE_RETURN_IF_ERROR(store());
    TERRACE_RETURN_IF_ERROR(sink_to_nvme());
    TERRACE_RETURN_IF_ERROR(sink_to_shared());
    TERRACE_RETURN_IF_ERROR(kill());
    TERRACE_RETURN_IF_ERROR(erase());
    TERRACE_RETURN_IF_ERROR(expire());
    TERRACE_RETURN_IF_ERROR(pins());
    return administer();
  }

  TierCalls calls_;
  std::vector<std::string> set_;
  size_t fillers_ = 0;
};
}  // namespace

int run_tier_demo(const DemoOptions& options, const Globals& globals) {
  return TierDemo(options, globals).run();
}
}  // namespace terrace
