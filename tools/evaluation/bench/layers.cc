#include "tools/evaluation/bench/layers.h"

#include <cstring>

#include "tools/evaluation/bench/socket.h"

namespace terrace {
namespace {
constexpr double kFirstLayerMax = 1.15;  // relative to one layer alone
constexpr double kMedianGapsMax = 3;     // p99 gap relative to the median gap, or ...
constexpr double kRawGapsMax = 1.5;      // ... to the raw stream's p99 gap; the larger limit
constexpr milliseconds kLayerTimeout{10'000};
constexpr uint32_t kTimesEach = 64;  // fetches of each kind per round
}  // namespace

Status LayerBench::fetch(const Chunks& chunks, uint32_t layers, BenchSession* session,
                         Latencies* first) {
  const SystemClock clock;
  const uint64_t bytes = chunks.bytes / chunks.fingerprint.geometry.layers.size() * layers;
  for (uint32_t n = 0; n < kTimesEach; ++n) {
    const uint64_t place = n % chunks.keys.size();
    const Fragment part{0, session->region(), place * chunks.bytes, bytes};
    const FetchItem item{chunks.keys[place], {&part, 1}};
    Nanos last = clock.now();
    TERRACE_ASSIGN_OR_RETURN(const OpId op, session->client().fetch(session->ns(), {&item, 1}, {}));
    for (uint32_t layer = 0; layer < layers; ++layer) {
      TERRACE_RETURN_IF_ERROR(session->client().wait_layer(op, layer, kLayerTimeout));
      const Nanos now = clock.now();
      (layer == 0 ? *first : gaps_).record(now - last);
      last = now;
    }
    TERRACE_RETURN_IF_ERROR(session->wait(op).status());
    bytes_ += bytes;
  }
  return ok_status();
}

Status LayerBench::round(Chunks* chunks, const BenchOptions& options, Nanos stream_for,
                         BenchSession* session) {
  LayerBench now;
  TERRACE_RETURN_IF_ERROR(now.fetch(*chunks, 1, session, &now.alone_));
  TERRACE_RETURN_IF_ERROR(now.fetch(*chunks, options.layers, session, &now.first_));
  // ib_write_bw does not report when its pieces arrive, so over RDMA the gaps have no target.
  if (options.transport != "rdma") {
    StreamOptions stream{options.connections, stream_for};
    stream.piece_gaps = &now.raw_gaps_;
    TERRACE_RETURN_IF_ERROR(
        stream_over_sockets(stream, chunks->source.span(), chunks->destination.span()).status());
  }
  first_ratios_.push_back(ratio_of(percentile_us(now.first_, 500), percentile_us(now.alone_, 500)));
  const double allowed = larger_of(kMedianGapsMax * percentile_us(now.gaps_, 500),
                                   kRawGapsMax * percentile_us(now.raw_gaps_, 990));
  jitters_.push_back(ratio_of(percentile_us(now.gaps_, 990), allowed));
  bytes_ += now.bytes_;
  alone_.merge(now.alone_);
  first_.merge(now.first_);
  gaps_.merge(now.gaps_);
  raw_gaps_.merge(now.raw_gaps_);
  return ok_status();
}

void LayerBench::report(const BenchOptions& options, BenchReport* report) const {
  report->extra["layer_alone_p50_us"] = percentile_us(alone_, 500);
  report->extra["first_layer_p50_us"] = percentile_us(first_, 500);
  report->extra["first_layer_p99_us"] = percentile_us(first_, 990);
  report->extra["layer_gap_p50_us"] = percentile_us(gaps_, 500);
  report->extra["layer_gap_p99_us"] = percentile_us(gaps_, 990);
  report->extra["raw_piece_gap_p99_us"] = percentile_us(raw_gaps_, 990);
  if (options.tier != Tier::dram) return;
  report->at_most("first layer / one layer alone, p50", median(first_ratios_), kFirstLayerMax);
  if (options.transport == "rdma" || options.layers == 1) return;
  report->at_most("layer gap p99 / max(3 medians, 1.5 raw p99)", median(jitters_), 1);
}

StatusOr<PagedCache> paged_cache(const Chunks& chunks, uint32_t tokens_per_block, RegionId region) {
  const Geometry& geometry = chunks.fingerprint.geometry;
  if (tokens_per_block == 0 || geometry.tokens_per_chunk % tokens_per_block != 0) {
    return error(StatusCode::kInvalidArgument,
                 "--block-tokens " + std::to_string(tokens_per_block) + ": a chunk has " +
                     std::to_string(geometry.tokens_per_chunk) + " tokens");
  }
  const uint32_t per_chunk = geometry.tokens_per_chunk / tokens_per_block;
  PagedCache cache;
  uint64_t plane_begin = 0;
  for (const SectionSpec& section : sections_of(geometry, geometry.tokens_per_chunk)) {
    const uint64_t block_bytes = section.bytes / per_chunk;
    cache.pool.push_back(
        {section.layer, section.kind, region, plane_begin, block_bytes, block_bytes});
    plane_begin += section.bytes * chunks.keys.size();
  }
  const std::vector<uint32_t> blocks = scattered_blocks(chunks.keys.size() * per_chunk);
  for (auto at = blocks.begin(); at != blocks.end(); at += per_chunk) {
    cache.blocks.emplace_back(at, at + per_chunk);
  }
  return cache;
}

Status expect_in_cache(Chunks* chunks, const PagedCache& cache) {
  for (size_t chunk = 0; chunk < cache.blocks.size(); ++chunk) {
    const std::byte* from = chunks->source.data() + chunk * chunks->bytes;
    for (const PoolSegment& plane : cache.pool) {
      for (const uint32_t block : cache.blocks[chunk]) {
        const std::byte* const there =
            chunks->destination.data() + plane.offset + block * plane.block_stride;
        if (std::memcmp(from, there, plane.block_bytes) != 0) {
          return error(StatusCode::kDataLoss, "block " + std::to_string(block) +
                                                  " of a paged fetch is not what was stored");
        }
        from += plane.block_bytes;
      }
    }
  }
  return ok_status();
}
}  // namespace terrace
