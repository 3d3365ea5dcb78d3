#include "tools/evaluation/bench/rig.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <future>

#include "tools/cli/objects/content.h"
#include "tools/evaluation/bench/fio.h"
#include "tools/evaluation/bench/socket.h"

namespace terrace {
namespace {
constexpr milliseconds kZeroTimeout{300'000};
constexpr milliseconds kMemoryTimeout{120'000};
constexpr milliseconds kOtherStartsWithin{1'000};
constexpr uint64_t kSlabBytes = 256 * kMiB;
constexpr double kDiskRatioMin = 0.85;
constexpr double kDeviceShareMin = 0.99;
/// The most bytes of a node's data file that may be in the page cache. Identity blocks and tools
/// leave a few there; cached objects would be hundreds of MiB.
constexpr double kCachedBytesMax = kMiB;

/// `view` also uses shared memory.
DataPath path_of(const std::string& transport) {
  if (transport == "rdma") return DataPath::rdma;
  return transport == "tcp" ? DataPath::tcp : DataPath::shm;
}
}  // namespace

Bench::Bench(BenchOptions options, const Globals& globals)
    : options_(std::move(options)),
      duration_(static_cast<int64_t>(options_.seconds_per_round * 1e9)),
      talk_(!globals.json),
      access_{.globals = globals, .connections = options_.connections} {
  access_.globals.data_path = path_of(options_.transport);
  access_.globals.transport_options += " rdma_on_own_host=true";
  access_.globals.client_cpus = options_.client_cpus;
  access_.globals.client_poll_for = microseconds(options_.poll_us);
  access_.globals.client_io_threads = options_.io_threads;
}

StatusOr<BenchReport> Bench::run() {
  TERRACE_RETURN_IF_ERROR(node_.make_directory("bench", options_.directory));
  TERRACE_RETURN_IF_ERROR(set_up());
  Progress progress("bench", options_.rounds, talk_);
  for (uint32_t i = 0; i < options_.rounds; ++i) {
    progress.show(i, "round " + std::to_string(i + 1));
    TERRACE_RETURN_IF_ERROR(round());
  }
  TERRACE_RETURN_IF_ERROR(finish());
  return std::move(report_);
}

Status Bench::need_own_node(const std::string& why) const {
  if (own_node()) return ok_status();
  return error(StatusCode::kInvalidArgument, why + ": leave out --node, it starts one of its own");
}

Status Bench::start_node(uint64_t dram_bytes, uint64_t nvme_bytes, std::vector<std::string> flags) {
  if (!own_node()) return ok_status();
  flags.insert(flags.end(), {"--poll-us", std::to_string(options_.poll_us), "--io-threads",
                             std::to_string(options_.io_threads)});
  if (!options_.node_cpus.empty()) flags.insert(flags.end(), {"--cpus", options_.node_cpus});
  node_.options().flags = std::move(flags);
  node_.options().nvme_bytes = nvme_bytes;
  node_.options().ready_timeout = kZeroTimeout;
  TERRACE_RETURN_IF_ERROR(restart_node(dram_bytes));
  if (nvme_bytes == 0) return ok_status();
  return wait_written(node_.files().data_paths().front(), kZeroTimeout);
}

Status Bench::launch_node() {
  TERRACE_RETURN_IF_ERROR(node_.start());
  access_.globals.node = node_.process().endpoint();
  access_.pid = node_.process().pid();
  return ok_status();
}

/// The node serves earlier, but then its DRAM tier is still smaller and could evict objects that
/// the benchmark needs.
Status Bench::wait_for_memory() {
  const uint64_t dram_bytes = node_.options().dram_bytes;
  const Nanos deadline = clock_.now() + kMemoryTimeout;
  for (;;) {
    TERRACE_ASSIGN_OR_RETURN(const uint64_t small, memory_of(access_.pid, "RssShmem"));
    const StatusOr<uint64_t> pages = memory_of(access_.pid, "HugetlbPages");
    const uint64_t huge = pages.ok() ? *pages : 0;  // not every kernel reports them
    if (small + huge >= dram_bytes) return ok_status();
    if (clock_.now() > deadline) {
      return error(StatusCode::kDeadlineExceeded, "only " + human_bytes(small + huge) +
                                                      " of the node's " + human_bytes(dram_bytes) +
                                                      " of memory were touched");
    }
    pause_for(milliseconds(50));
  }
}

Status Bench::restart_node(uint64_t dram_bytes) {
  TERRACE_RETURN_IF_ERROR(node_.process().stop());
  node_.options().dram_bytes = dram_bytes;
  TERRACE_RETURN_IF_ERROR(launch_node());
  return wait_for_memory();
}

Status Bench::make_chunks() {
  if (options_.working_set_mib % options_.chunk_mib != 0) {
    return error(StatusCode::kInvalidArgument, "--working-set-mib " +
                                                   std::to_string(options_.working_set_mib) +
                                                   ": want a multiple of --chunk-mib");
  }
  return make_chunks(options_.chunk_mib * kMiB, options_.layers,
                     options_.working_set_mib / options_.chunk_mib);
}

Status Bench::make_chunks(uint64_t bytes, uint32_t layers, uint64_t count) {
  chunks_.bytes = bytes;
  chunks_.keys = bench_keys(chunks_.run, 0, count);
  TERRACE_ASSIGN_OR_RETURN(chunks_.fingerprint, chunk_fingerprint(bytes, layers));
  TERRACE_ASSIGN_OR_RETURN(chunks_.source, AlignedBuffer::allocate(count * bytes));
  TERRACE_ASSIGN_OR_RETURN(chunks_.destination, AlignedBuffer::allocate(count * bytes));
  fill_content(chunks_.run, 0, chunks_.source.span());
  // Allocates all pages before the measurements.
  std::memset(chunks_.destination.data(), 0, count * bytes);
  return ok_status();
}

Status Bench::connect(BenchSession* session, AlignedBuffer* memory, bool verify) {
  // One namespace per geometry: a node given by --node may know the name with another geometry.
  const std::string name = "bench-" + std::to_string(chunks_.bytes / kKiB) + "k-" +
                           std::to_string(chunks_.fingerprint.geometry.layers.size());
  return session->open(access_, name, chunks_.fingerprint, memory->span(), verify);
}

Status Bench::store_chunks(uint32_t depth) {
  BenchSession writer;
  TERRACE_RETURN_IF_ERROR(connect(&writer, &chunks_.source));
  const Submit put = [&](uint64_t n) {
    return writer.put(chunks_.keys[n], n, chunks_.bytes, durability());
  };
  const LoopOptions each{.depth = depth, .operations_max = chunks_.keys.size()};
  TERRACE_RETURN_IF_ERROR(writer.run(each, put).status());
  return writer.expect_in(chunks_.keys, options_.tier);
}

StatusOr<LoopResult> Bench::fetch_and_compare(BenchSession* session,
                                              std::span<const ChunkKey> keys) {
  std::memset(chunks_.destination.data(), 0, chunks_.destination.size());
  const uint64_t count = std::min(keys.size(), chunks_.keys.size());
  const Submit fetch = [&](uint64_t n) { return session->fetch(keys[n], n, chunks_.bytes); };
  TERRACE_ASSIGN_OR_RETURN(LoopResult result, session->run({.operations_max = count}, fetch));
  if (result.bytes == count * chunks_.bytes &&
      std::memcmp(chunks_.source.data(), chunks_.destination.data(), result.bytes) == 0) {
    return result;
  }
  return error(StatusCode::kDataLoss, "what came back is not what was stored");
}

void Bench::add_comparison(const std::string& field, const StatusOr<Figure>& figure) {
  const bool measured = figure.ok() && figure->gb_per_s > 0;
  report_.rounds.add(field, measured ? *figure : Figure{});
  if (measured) return;
  const std::string why =
      field + " (" + (figure.ok() ? "it moved nothing" : figure.status().message()) + ")";
  if (std::ranges::count(report_.unmeasured, why) == 0) report_.unmeasured.push_back(why);
}

StatusOr<Figure> Bench::raw_sockets() {
  return stream_over_sockets({options_.connections, duration_}, chunks_.source.span(),
                             chunks_.destination.span());
}

StatusOr<Figure> Bench::raw_sockets_beside(const std::function<void()>& other,
                                           double bytes_per_s_max) {
  const StreamOptions stream{options_.connections, duration_ + kOtherStartsWithin, bytes_per_s_max};
  std::future<StatusOr<Figure>> streamed = std::async(std::launch::async, [&] {
    return stream_over_sockets(stream, chunks_.source.span(), chunks_.destination.span());
  });
  other();
  return streamed.get();
}

void Bench::compare_with_both(const FioFile& fio) {
  StatusOr<Figure> disk = Figure();
  // fio runs as long as the sockets, which would otherwise have the cores alone for a while.
  const StatusOr<Figure> sockets =
      raw_sockets_beside([&] { disk = fio.read_for(duration_ + kOtherStartsWithin); });
  if (!disk.ok() || !sockets.ok()) {
    return add_comparison("fio_and_raw_socket", disk.ok() ? sockets : disk);
  }
  add_comparison("fio_and_raw_socket", Figure{std::min(disk->gb_per_s, sockets->gb_per_s),
                                              disk->cpu_s_per_gb + sockets->cpu_s_per_gb});
}

void Bench::hold_to_both() {
  report_.show("fio and raw sockets at once, the slower", "fio_and_raw_socket");
  report_.at_least("GB/s / fio and raw sockets at once",
                   report_.rounds.ratio("terrace", "fio_and_raw_socket").gb_per_s, kDiskRatioMin);
}

void Bench::hold_to_ceiling(const std::string& field, double ratio_min,
                            const std::string& disk_name) {
  const double disk = report_.rounds.figure("fio").gb_per_s;
  // A disk that was not measured may be the lower ceiling, so the other one must not replace it.
  const bool by_disk = nvme() && (std::isnan(disk) || disk < report_.ceiling.gb_per_s);
  if (by_disk) report_.set_ceiling(disk_name, "fio");
  report_.at_least("GB/s / " + report_.ceiling_name,
                   report_.rounds.ratio("terrace", by_disk ? "fio" : field).gb_per_s,
                   nvme() ? kDiskRatioMin : ratio_min);
}

void Bench::report_chunks(const LoopResult& total) {
  report_.ours = report_.rounds.figure("terrace");
  report_.latencies = total.latencies;
  report_.tier_bytes = total.tier_bytes;
  report_.extra.update({{"chunk_bytes", chunks_.bytes},
                        {"layers", options_.layers},
                        {"connections", options_.connections},
                        {"depth", options_.depth}});
}

Status Bench::report_verified(BenchSession* session) {
  const ClientStatistics statistics = session->client().statistics();
  report_.bytes_verified += statistics.bytes_verified;
  report_.bytes_verified_by = "client (CRC32C of every unit; all chunks compared)";
  if (statistics.crc_failures == 0) return ok_status();
  return error(StatusCode::kDataLoss,
               std::to_string(statistics.crc_failures) + " units failed their CRC");
}

StatusOr<uint64_t> Bench::device_bytes(bool written) {
  if (!own_node()) return uint64_t{0};
  return io_of(access_.pid, written ? "write_bytes" : "read_bytes");
}

Status Bench::prove_device(bool written, uint64_t before, uint64_t moved) {
  if (!own_node()) {
    report_.unmeasured.emplace_back("page cache and device traffic of a node that is not ours");
    return ok_status();
  }
  TERRACE_ASSIGN_OR_RETURN(const uint64_t after, device_bytes(written));
  TERRACE_ASSIGN_OR_RETURN(const uint64_t cached, cached_bytes(node_.files().data_paths().front()));
  report_.extra["page_cache_bytes"] = cached;
  report_.extra[written ? "device_write_bytes" : "device_read_bytes"] = after - before;
  report_.extra[written ? "stored_bytes" : "fetched_bytes"] = moved;
  report_.at_least(written ? "bytes written to the device / bytes stored"
                           : "bytes read from the device / bytes fetched",
                   ratio_of(static_cast<double>(after - before), static_cast<double>(moved)),
                   kDeviceShareMin);
  report_.at_most("bytes of the data file in the page cache", static_cast<double>(cached),
                  kCachedBytesMax);
  return ok_status();
}

uint64_t dram_for(uint64_t bytes) {
  const uint64_t wanted = bytes + bytes / 4 + kSlabBytes / 2;
  return (wanted + kSlabBytes - 1) / kSlabBytes * kSlabBytes;
}
}  // namespace terrace
