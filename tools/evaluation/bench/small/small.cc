// `terrace bench small`: an engine that needs hundreds of blocks of 16 to 64 tokens asks for them
// at once. The benchmark stores and fetches batches of small objects, and in the same rounds as
// many bytes as one large chunk per operation. The ratio is what small objects cost.
#include <algorithm>
#include <cstring>
#include <deque>

#include "tools/cli/objects/content.h"
#include "tools/evaluation/bench/rig.h"
#include "tools/evaluation/bench/small/object_batches.h"

namespace terrace {
namespace {
constexpr uint32_t kLargeLayers = 32;
constexpr uint32_t kSmallChunkTokens = 16;    // of a small chunk
constexpr uint64_t kSmallHeadBytes = 64 * 4;  // K and V of one token and head: 64 wide, bf16
constexpr uint64_t kTinyDramBytes = kMiB;     // smaller than an operation

Status bad_small_option(const std::string& what) {
  return error(StatusCode::kInvalidArgument, what);
}

/// Small chunks whose layers have K and V in one plane, as in vLLM's cache.
StatusOr<Fingerprint> small_fingerprint(const BenchOptions& options) {
  const uint64_t layer_bytes = options.object_kib * kKiB / options.layers;
  const uint64_t heads = layer_bytes / kSmallChunkTokens / kSmallHeadBytes;
  if (heads == 0 ||
      heads * kSmallHeadBytes * kSmallChunkTokens * options.layers != options.object_kib * kKiB) {
    return bad_small_option("--object-kib " + std::to_string(options.object_kib) +
                            ": want a multiple of " +
                            std::to_string(kSmallChunkTokens * kSmallHeadBytes / kKiB) +
                            " KiB for each of the " + std::to_string(options.layers) + " layers");
  }
  Fingerprint fingerprint;
  fingerprint.model_id = "bench";
  LayerGeometry layer;
  layer.kv_heads = static_cast<uint16_t>(heads);
  layer.head_dim = 64;
  layer.planes = Planes::joined;
  fingerprint.geometry.tokens_per_chunk = kSmallChunkTokens;
  fingerprint.geometry.layers.assign(options.layers, layer);
  fingerprint.geometry.ropes.resize(1);
  TERRACE_RETURN_IF_ERROR(fingerprint.validate());
  return fingerprint;
}

class SmallBench final : public Bench {
 public:
  using Bench::Bench;

 private:
  Status make_shapes() {
    const uint64_t operation_bytes = options_.objects * options_.object_kib * kKiB;
    const uint64_t bytes = options_.working_set_mib * kMiB;
    if (bytes % operation_bytes != 0) {
      return bad_small_option("--working-set-mib " + std::to_string(options_.working_set_mib) +
                              ": want a multiple of the " + human_bytes(operation_bytes) +
                              " of one operation");
    }
    TERRACE_ASSIGN_OR_RETURN(const Fingerprint large,
                             chunk_fingerprint(operation_bytes, kLargeLayers));
    TERRACE_ASSIGN_OR_RETURN(const Fingerprint small, small_fingerprint(options_));
    TERRACE_ASSIGN_OR_RETURN(memory_, AlignedBuffer::allocate(2 * bytes));
    fill_content(chunks_.run, 0, memory_.span().first(bytes));
    std::memset(memory_.data() + bytes, 0, bytes);  // allocates all pages before the measurements
    const std::string objects = std::to_string(options_.objects) + " ";
    const auto sections = sections_of(small.geometry, kSmallChunkTokens);
    Fingerprint raw;
    raw.model_id = "bench";
    const auto add = [this](BatchShape shape) {
      parts_.emplace_back(std::move(shape), memory_.span());
    };
    add({human_bytes(operation_bytes) + " chunks", "large", large,
         sections_of(large.geometry, large.geometry.tokens_per_chunk)});
    add({objects + "chunks, block_ids", "blocks", small, sections, options_.objects,
         BatchShape::Memory::blocks});
    add({objects + "raw objects, fragments", "fragments", raw, sections, options_.objects,
         BatchShape::Memory::fragments});
    return ok_status();
  }

  StatusOr<Figure> put_round(ObjectBatches* part) {
    LoopResult total;
    while (total.seconds < options_.seconds_per_round) {
      TERRACE_RETURN_IF_ERROR(part->erase());
      TERRACE_ASSIGN_OR_RETURN(const LoopResult result, part->store(options_.depth, durability()));
      total.add(result);
    }
    return total.figure();
  }

  /// Runs the rounds of puts. They all come before the fetches, because a restart lies between
  /// them.
  Status set_up() override {
    TERRACE_RETURN_IF_ERROR(make_shapes());
    const uint64_t tier_bytes = dram_for(4 * options_.working_set_mib * kMiB);
    TERRACE_RETURN_IF_ERROR(
        start_node(tier_bytes, nvme() ? std::max(kGiB, tier_bytes) : 0, {"--promote-hits", "255"}));
    for (ObjectBatches& part : parts_) TERRACE_RETURN_IF_ERROR(part.open(access_));
    Progress progress("bench puts", options_.rounds + 1, talk_);
    for (uint32_t i = 0; i <= options_.rounds; ++i) {  // the first one warms up
      progress.show(i);
      for (ObjectBatches& part : parts_) {
        TERRACE_ASSIGN_OR_RETURN(const Figure figure, put_round(&part));
        if (i > 0) report_.rounds.add("put_" + part.shape().field, figure);
      }
    }
    for (ObjectBatches& part : parts_) TERRACE_RETURN_IF_ERROR(part.expect_in(options_.tier));
    if (nvme() && own_node()) {  // so that the fetches read the device
      TERRACE_RETURN_IF_ERROR(restart_node(kTinyDramBytes));
      for (ObjectBatches& part : parts_) TERRACE_RETURN_IF_ERROR(part.open(access_));
    }
    for (ObjectBatches& part : parts_) TERRACE_RETURN_IF_ERROR(part.compare());
    return ok_status();
  }

  Status round() override {
    for (ObjectBatches& part : parts_) {
      TERRACE_ASSIGN_OR_RETURN(const LoopResult result, part.fetch(timed_loop()));
      TERRACE_RETURN_IF_ERROR(result.expect_from(options_.tier));
      report_.rounds.add("fetch_" + part.shape().field, result.figure());
      report_.tier_bytes[static_cast<size_t>(options_.tier)] += result.bytes;
      if (part.shape().field != "blocks") continue;
      report_.latencies.merge(result.latencies);
      TERRACE_ASSIGN_OR_RETURN(const LoopResult by_object, part.fetch(timed_loop(), true));
      TERRACE_RETURN_IF_ERROR(by_object.expect_from(options_.tier));
      report_.rounds.add("fetch_by_object", by_object.figure());
    }
    return ok_status();
  }

  Status finish() override {
    report_.name = "small " + options_.transport + " " + name_of(options_.tier);
    report_.ours = report_.rounds.figure("fetch_blocks");
    report_.set_ceiling(parts_.front().shape().name, "fetch_large");
    Json ratios = Json::object();
    for (ObjectBatches& part : parts_) {
      const BatchShape& shape = part.shape();
      for (const std::string verb : {"fetch", "put"}) {
        report_.show(verb + " " + shape.name, verb + "_" + shape.field);
        if (shape.field == "large") continue;
        ratios[verb + " " + shape.name + " / " + report_.ceiling_name] =
            report_.rounds.ratio(verb + "_" + shape.field, verb + "_large").gb_per_s;
      }
      TERRACE_RETURN_IF_ERROR(part.compare());
      TERRACE_RETURN_IF_ERROR(report_verified(&part.session()));
      TERRACE_RETURN_IF_ERROR(part.erase());
    }
    const std::string by_object = "fetch " + std::to_string(options_.objects) + " chunks by object";
    report_.show(by_object, "fetch_by_object");
    ratios[by_object + " / " + report_.ceiling_name] =
        report_.rounds.ratio("fetch_by_object", "fetch_large").gb_per_s;
    report_.extra["figures"] = ratios;
    report_.extra["objects"] = options_.objects;
    report_.extra["object_bytes"] = options_.object_kib * kKiB;
    report_.extra["layers"] = options_.layers;
    report_.extra["connections"] = options_.connections;
    report_.extra["depth"] = options_.depth;
    report_.extra["working_set_bytes"] = options_.working_set_mib * kMiB;
    return ok_status();
  }

  AlignedBuffer memory_;             // the bytes to store, then as many to fetch into
  std::deque<ObjectBatches> parts_;  // the large chunks first
};
}  // namespace

StatusOr<BenchReport> bench_small(const BenchOptions& options, const Globals& globals) {
  return SmallBench(options, globals).run();
}
}  // namespace terrace
