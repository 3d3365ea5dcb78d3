// `terrace bench scale`: what ten times as many objects cost, in the time of a lookup and in
// memory.
#include <unistd.h>

#include <memory>

#include "tools/evaluation/bench/filled_store.h"
#include "tools/evaluation/bench/rig.h"

namespace terrace {
namespace {
constexpr double kScaleLookupRatioMax = 1.3;
constexpr double kScaleBytesPerObjectMax = 256;
constexpr uint32_t kScaleFactor = 10;

class ScaleBench final : public Bench {
 public:
  using Bench::Bench;

 private:
  /// Returns the anonymous memory for each object. The DRAM tier is not part of it.
  StatusOr<double> fill(std::unique_ptr<FilledStore>* store, uint32_t objects) {
    const std::string directory = node_.directory() + "/" + std::to_string(objects);
    TERRACE_ASSIGN_OR_RETURN(*store, FilledStore::open(loop_.get(), objects, directory));
    TERRACE_ASSIGN_OR_RETURN(const uint64_t empty, memory_of(::getpid(), "RssAnon"));
    TERRACE_RETURN_IF_ERROR((*store)->fill(talk_));
    TERRACE_ASSIGN_OR_RETURN(const uint64_t full, memory_of(::getpid(), "RssAnon"));
    return (static_cast<double>(full) - static_cast<double>(empty)) / objects;
  }

  Status set_up() override {
    TERRACE_RETURN_IF_ERROR(need_own_node("bench scale runs its stores in its own process"));
    if (options_.objects < kScaleFactor) {
      return error(StatusCode::kInvalidArgument, "--objects: want at least 10");
    }
    TERRACE_ASSIGN_OR_RETURN(loop_, Loop::create({}, &clock_));
    TERRACE_ASSIGN_OR_RETURN(const double bytes, fill(&many_, options_.objects));
    report_.at_most("resident bytes per object", bytes, kScaleBytesPerObjectMax);
    return fill(&few_, options_.objects / kScaleFactor).status();
  }

  Status round() override {
    TERRACE_ASSIGN_OR_RETURN(const double few, few_->lookup_ns(options_.batch, duration_, &prng_));
    TERRACE_ASSIGN_OR_RETURN(const double many,
                             many_->lookup_ns(options_.batch, duration_, &prng_));
    report_.rounds.add("ns_per_key_of_a_tenth", few);
    report_.rounds.add("ns_per_key", many);
    report_.rounds.add("lookup_ratio", ratio_of(many, few));
    return ok_status();
  }

  Status finish() override {
    report_.name = "scale";
    report_.extra["objects"] = options_.objects;
    for (const char* field : {"ns_per_key", "ns_per_key_of_a_tenth"}) {
      report_.extra[field] = report_.rounds.value(field);
    }
    report_.at_most("time of a lookup / that among a tenth of the objects",
                    report_.rounds.value("lookup_ratio"), kScaleLookupRatioMax);
    return ok_status();
  }

  Prng prng_{1};
  std::unique_ptr<Loop> loop_;
  std::unique_ptr<FilledStore> many_, few_;
};
}  // namespace

StatusOr<BenchReport> bench_scale(const BenchOptions& options, const Globals& globals) {
  return ScaleBench(options, globals).run();
}
}  // namespace terrace
