// `terrace bench small`: an engine that needs hundreds of blocks of 16 to 64 tokens asks for them
// at once. The benchmark stores and fetches batches of small objects, and in the same rounds as
// many bytes as one large chunk per operation. The ratio is what small objects cost.
#include <algorithm>
#include <cstring>
#include <memory>

#include "tools/cli/objects/content.h"
#include "tools/evaluation/bench/bench.h"
#include "tools/evaluation/bench/chunks.h"
#include "tools/evaluation/bench/small/object_batches.h"

namespace terrace {
namespace {
constexpr double kSmallFetchRatioMin = 0.7;
constexpr double kSmallPutRatioMin = 0.35;
constexpr uint32_t kLargeLayers = 32;
constexpr uint32_t kSmallChunkTokens = 16;    // of a small chunk
constexpr uint64_t kSmallHeadBytes = 64 * 4;  // K and V of one token and head: 64 wide, bf16
constexpr uint64_t kTinyDramBytes = kMiB;     // smaller than an operation

Status bad_small_option(const std::string& what) {
  return error(StatusCode::kInvalidArgument, what);
}

/// Small chunks whose layers have K and V in one plane, as in vLLM's cache.
StatusOr<Fingerprint> small_fingerprint(const SmallBenchOptions& options) {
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

class SmallBench {
 public:
  SmallBench(const SmallBenchOptions& options, const Globals& globals)
      : options_(options), globals_(globals) {}
  StatusOr<BenchReport> run();

 private:
  /// One shape and its figures, by round.
  struct Part {
    std::unique_ptr<ObjectBatches> batches;
    std::vector<Figure> puts, fetches;
    LoopResult fetched;
  };
  bool nvme() const { return options_.tier == Tier::nvme; }
  Status set_up();
  Status add_part(BatchShape shape);
  StatusOr<Figure> put_round(Part* part);
  StatusOr<Figure> fetch_round(Part* part);
  Status puts(Progress* progress);
  Status go_cold();
  Status fetches(Progress* progress);
  Status finish();

  const SmallBenchOptions options_;
  const Globals globals_;
  Globals node_globals_;  // with the data path
  uint64_t operation_bytes_ = 0;
  AlignedBuffer memory_;  // the bytes to store, then as many to fetch into
  std::unique_ptr<BenchNode> node_;
  std::vector<Part> parts_;  // the large chunks first
  BenchReport report_;
};

Status SmallBench::add_part(BatchShape shape) {
  Part part;
  TERRACE_ASSIGN_OR_RETURN(part.batches, ObjectBatches::open(node_globals_, std::move(shape),
                                                             options_.connections, memory_.span()));
  parts_.push_back(std::move(part));
  return ok_status();
}

Status SmallBench::set_up() {
  operation_bytes_ = options_.objects * options_.object_kib * kKiB;
  const uint64_t bytes = options_.working_set_mib * kMiB;
  if (bytes < operation_bytes_ || bytes % operation_bytes_ != 0) {
    return bad_small_option("--working-set-mib " + std::to_string(options_.working_set_mib) +
                            ": want a multiple of the " + human_bytes(operation_bytes_) +
                            " of one operation");
  }
  TERRACE_ASSIGN_OR_RETURN(const Fingerprint large,
                           chunk_fingerprint(operation_bytes_, kLargeLayers));
  TERRACE_ASSIGN_OR_RETURN(const Fingerprint small, small_fingerprint(options_));
  TERRACE_ASSIGN_OR_RETURN(memory_, AlignedBuffer::allocate(2 * bytes));
  fill_content(random_run(), 0, memory_.span().first(bytes));
  std::memset(memory_.data() + bytes, 0, bytes);  // allocates all pages before the measurements

  BenchNodeOptions node;
  node.dram_bytes = dram_for(4 * bytes);
  if (nvme()) node.nvme_bytes = std::max(kGiB, dram_for(4 * bytes));
  node.flags = {"--promote-hits", "255"};
  TERRACE_ASSIGN_OR_RETURN(node_, BenchNode::start(globals_, options_, node));
  node_globals_ = node_->globals();
  node_globals_.data_path = options_.transport == "shm" ? DataPath::shm : DataPath::tcp;

  const std::string objects = std::to_string(options_.objects) + " ";
  const auto sections = sections_of(small.geometry, kSmallChunkTokens);
  TERRACE_RETURN_IF_ERROR(add_part({human_bytes(operation_bytes_) + " chunks", "large", large,
                                    sections_of(large.geometry, large.geometry.tokens_per_chunk)}));
  TERRACE_RETURN_IF_ERROR(add_part({objects + "chunks, block_ids", "blocks", small, sections,
                                    options_.objects, BatchShape::Memory::blocks}));
  Fingerprint raw;
  raw.model_id = "bench";
  return add_part({objects + "raw objects, fragments", "fragments", raw, sections, options_.objects,
                   BatchShape::Memory::fragments});
}

StatusOr<Figure> SmallBench::put_round(Part* part) {
  LoopResult total;
  Nanos cpu{0};
  do {
    TERRACE_RETURN_IF_ERROR(part->batches->erase());
    const Nanos before = node_->cpu_time();
    TERRACE_ASSIGN_OR_RETURN(
        const LoopResult result,
        part->batches->store(options_.depth, nvme() ? Durability::nvme : Durability::memory));
    cpu += node_->cpu_time() - before;
    total.add(result);
  } while (total.seconds < options_.seconds_per_round);
  return figure_of(total, cpu);
}

Status SmallBench::puts(Progress* progress) {
  for (Part& part : parts_) TERRACE_RETURN_IF_ERROR(put_round(&part).status());
  for (uint32_t round = 0; round < options_.rounds; ++round) {
    progress->show(round, "puts " + std::to_string(round + 1));
    for (Part& part : parts_) {
      TERRACE_ASSIGN_OR_RETURN(const Figure figure, put_round(&part));
      part.puts.push_back(figure);
    }
  }
  for (Part& part : parts_) TERRACE_RETURN_IF_ERROR(part.batches->expect_in(options_.tier));
  return ok_status();
}

/// Removes the DRAM copies of the puts, so that the fetches read the device.
Status SmallBench::go_cold() {
  if (!node_->own()) return ok_status();
  node_->set_dram_bytes(kTinyDramBytes);
  TERRACE_RETURN_IF_ERROR(node_->restart(false));
  node_globals_.node = node_->globals().node;
  for (Part& part : parts_) TERRACE_RETURN_IF_ERROR(part.batches->reconnect(node_globals_));
  return ok_status();
}

StatusOr<Figure> SmallBench::fetch_round(Part* part) {
  LoopOptions loop;
  loop.depth = options_.depth;
  loop.duration = Nanos(static_cast<int64_t>(options_.seconds_per_round * 1e9));
  const Nanos cpu = node_->cpu_time();
  TERRACE_ASSIGN_OR_RETURN(const LoopResult result, part->batches->fetch(loop));
  const Figure figure = figure_of(result, node_->cpu_time() - cpu);
  if (result.tier_bytes[static_cast<size_t>(options_.tier)] != result.bytes) {
    return error(StatusCode::kFailedPrecondition, part->batches->shape().name +
                                                      ": some came from another tier than " +
                                                      name_of(options_.tier));
  }
  part->fetched.add(result);
  return figure;
}

Status SmallBench::fetches(Progress* progress) {
  for (Part& part : parts_) TERRACE_RETURN_IF_ERROR(part.batches->compare());
  for (uint32_t round = 0; round < options_.rounds; ++round) {
    progress->show(options_.rounds + round, "fetches " + std::to_string(round + 1));
    for (Part& part : parts_) {
      TERRACE_ASSIGN_OR_RETURN(const Figure figure, fetch_round(&part));
      part.fetches.push_back(figure);
    }
  }
  return ok_status();
}

Status SmallBench::finish() {
  const Part& large = parts_.front();
  const Part& blocks = parts_[1];
  report_.name = "small " + options_.transport + " " + name_of(options_.tier);
  report_.ours = median(blocks.fetches);
  report_.ceiling = median(large.fetches);
  report_.ceiling_name = large.batches->shape().name;
  report_.latencies = blocks.fetched.latencies;
  for (uint32_t round = 0; round < options_.rounds; ++round) {
    Json json = {{"round", round + 1}};
    for (const Part& part : parts_) {
      json["put_" + part.batches->shape().field] = json_of(part.puts[round]);
      json["fetch_" + part.batches->shape().field] = json_of(part.fetches[round]);
    }
    report_.rounds.push_back(json);
  }
  for (const Part& part : parts_) {
    const std::string& name = part.batches->shape().name;
    report_.competitors.push_back({"fetch " + name, median(part.fetches)});
    report_.competitors.push_back({"put " + name, median(part.puts)});
    for (size_t t = 0; t < kTierCount; ++t) report_.tier_bytes[t] += part.fetched.tier_bytes[t];
    if (&part == &large) continue;
    report_.bars.push_back({"fetch " + name + " / " + report_.ceiling_name,
                            median_ratio(part.fetches, large.fetches).gb_per_s,
                            Bar::Sense::at_least, kSmallFetchRatioMin});
    report_.bars.push_back({"put " + name + " / " + report_.ceiling_name,
                            median_ratio(part.puts, large.puts).gb_per_s, Bar::Sense::at_least,
                            kSmallPutRatioMin});
  }
  report_.extra["objects"] = options_.objects;
  report_.extra["object_bytes"] = options_.object_kib * kKiB;
  report_.extra["layers"] = options_.layers;
  report_.extra["connections"] = options_.connections;
  report_.extra["depth"] = options_.depth;
  report_.extra["working_set_bytes"] = options_.working_set_mib * kMiB;
  uint64_t verified = 0;
  for (const Part& part : parts_) {
    TERRACE_RETURN_IF_ERROR(part.batches->compare());
    TERRACE_RETURN_IF_ERROR(say_verified(&part.batches->session(), &report_));
    verified += report_.bytes_verified;
    TERRACE_RETURN_IF_ERROR(part.batches->erase());
  }
  report_.bytes_verified = verified;
  return ok_status();
}

StatusOr<BenchReport> SmallBench::run() {
  TERRACE_RETURN_IF_ERROR(set_up());
  {
    Progress progress("bench small", 2 * options_.rounds, !globals_.json);
    TERRACE_RETURN_IF_ERROR(puts(&progress));
    if (nvme()) TERRACE_RETURN_IF_ERROR(go_cold());
    TERRACE_RETURN_IF_ERROR(fetches(&progress));
  }
  TERRACE_RETURN_IF_ERROR(finish());
  return std::move(report_);
}
}  // namespace

StatusOr<BenchReport> bench_small(const SmallBenchOptions& options, const Globals& globals) {
  SmallBench bench(options, globals);
  return bench.run();
}
}  // namespace terrace
