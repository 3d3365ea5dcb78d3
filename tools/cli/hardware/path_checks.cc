#include "tools/cli/hardware/path_checks.h"

#include <sys/mman.h>

#include <algorithm>
#include <array>
#include <cstring>
#include <filesystem>
#include <numeric>

#include "base/limits.h"
#include "base/system/prng.h"
#include "client/terrace.h"
#include "tools/cli/local_node.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {

using Kind = GpuPath::Kind;
constexpr uint16_t kPathLayers = 16;
constexpr uint32_t kPathTokens = 16;
constexpr uint64_t kPathPlaneBytes = kHardwareChunkBytes / kPathLayers / 2;
constexpr Nanos kWarmUpMax = seconds(20);  // the client pins slabs, and the node fills its HBM tier
constexpr double kSlowShare = 0.5;         // of the ceiling

struct PathRates {  // GB/s
  double load = 0, save = 0, load_ceiling = 0, save_ceiling = 0;
};

/// The first half of the rig's memory has the blocks to save, and the second gets the loaded ones.
class PathRun {
 public:
  PathRun(const GpuRig& rig, const GpuPath& path, uint64_t bytes)
      : rig_(rig), path_(path), bytes_(bytes), ids_(2 * bytes / kHardwareChunkBytes) {
    std::iota(ids_.begin(), ids_.end(), 0);
  }

  /// An error means that the machine lacks the path.
  Status open(const std::string& transport_options);
  std::vector<std::string> fallbacks() const { return client_->device_fallbacks(); }
  /// Nullopt: the bytes are right, but took another path.
  StatusOr<std::optional<PathRates>> measure();

 private:
  Status wait(const StatusOr<OpId>& op) {
    TERRACE_RETURN_IF_ERROR(op.status());
    TERRACE_ASSIGN_OR_RETURN(last_, client_->wait(*op, std::chrono::minutes(2)));
    return last_.status;
  }
  Status transfer(bool loads) {
    const size_t chunks = keys_.size();
    const BlockBatch batch{ns_, pool_, keys_, std::span(ids_).subspan(loads ? chunks : 0, chunks)};
    return wait(loads ? client_->load_blocks({&batch, 1}, {})
                      : client_->save_blocks({&batch, 1}, {.in_parts = true}));
  }
  /// With a few exponents, as KV has them, so that the codec shrinks it.
  void compute(std::span<std::byte> values) const {
    Prng(7).fill(values);
    for (uint64_t i = 1; i < values.size(); i += 2)
      values[i] = (values[i] & std::byte{0x80}) | std::byte{0x3f};
  }
  StatusOr<bool> verified_load();
  Status fetch_to_host();
  StatusOr<double> rate(const std::function<Status()>& work,
                        const std::function<Status()>& before = nullptr) const {
    TERRACE_ASSIGN_OR_RETURN(const double time, median_seconds(work, before));
    return static_cast<double>(bytes_) / time / 1e9;
  }
  StatusOr<double> load_ceiling();

  const GpuRig& rig_;
  const GpuPath path_;
  const uint64_t bytes_;
  std::vector<uint32_t> ids_;
  std::vector<DeviceSegment> pool_;
  std::vector<ChunkKey> keys_;
  LocalNode node_;
  std::unique_ptr<Client> client_;
  NamespaceId ns_{};
  RegionId host_region_{};
  Completion last_;
};

Status PathRun::open(const std::string& transport_options) {
  const uint64_t tier_bytes = (4 * bytes_ / (64 * kMiB) + 1) * 64 * kMiB;
  const Fd log(::memfd_create("node-log", MFD_CLOEXEC));  // an error quotes it
  LocalNodeOptions options;
  options.dram_bytes = tier_bytes;
  options.log_file = "/proc/self/fd/" + std::to_string(log.get());
  if (path_.kind == Kind::hbm_views) {
    // The views of one client may hold an eighth of that tier.
    options.flags = {"--hbm-bytes",  std::to_string(2 * tier_bytes),
                     "--hbm-tenant", "default",
                     "--hbm-device", "cuda:" + std::to_string(rig_.ordinal())};
  }
  if (path_.data_path == DataPath::rdma) {
    std::error_code none;
    if (std::filesystem::is_empty("/sys/class/infiniband", none) || none)
      return error(StatusCode::kUnavailable, "this host has no RDMA card");
    options.flags = {"--rdma", "true", "--shm", "false"};
  }
  TERRACE_ASSIGN_OR_RETURN(node_, LocalNode::start(options));
  ClientConfig config{.endpoints = {node_.endpoint()}, .data_path = path_.data_path};
  config.device = rig_.device();
  config.default_deadline = std::chrono::minutes(1);
  config.load_ring_bytes = config.save_ring_bytes = std::clamp(2 * bytes_, 4 * kMiB, 256 * kMiB);
  config.gpu_direct = path_.kind == Kind::device_ring;
  config.transport_options = transport_options;
  TERRACE_ASSIGN_OR_RETURN(client_, Client::open(config));
  TERRACE_CHECK(client_->nodes()[0].data_path == path_.data_path);
  Fingerprint model;
  model.model_id = "hardware";
  model.geometry.tokens_per_chunk = kPathTokens;
  model.geometry.layers.assign(kPathLayers, {8, 128});
  TERRACE_ASSIGN_OR_RETURN(ns_, path_.kind == Kind::coded
                                    ? client_->open_coded_namespace("kv", model)
                                    : client_->open_namespace("kv", model));
  TERRACE_ASSIGN_OR_RETURN(
      keys_, client_->prefix_keys(ns_, std::vector<uint32_t>(ids_.size() / 2 * kPathTokens)));
  for (uint16_t layer = 0; layer < kPathLayers; ++layer) {
    for (const SectionKind kind : {SectionKind::k_plane, SectionKind::v_plane}) {
      pool_.push_back({&rig_.memory()[pool_.size() * kPathPlaneBytes], kHardwareChunkBytes,
                       kPathPlaneBytes, static_cast<uint32_t>(ids_.size()), layer, kind});
    }
  }
  TERRACE_ASSIGN_OR_RETURN(host_region_, client_->register_memory(rig_.host().first(bytes_)));
  return ok_status();
}

/// Returns whether all bytes took the path.
StatusOr<bool> PathRun::verified_load() {
  const std::span<std::byte> saved = rig_.host().first(bytes_),
                             loaded = rig_.host().subspan(bytes_, bytes_);
  std::memset(loaded.data(), 0, bytes_);
  TERRACE_RETURN_IF_ERROR(rig_.copy(&rig_.memory()[bytes_], loaded.data(), bytes_));
  const ClientStatistics before = client_->statistics();
  TERRACE_RETURN_IF_ERROR(transfer(true));
  const ClientStatistics after = client_->statistics();
  TERRACE_RETURN_IF_ERROR(rig_.copy(loaded.data(), &rig_.memory()[bytes_], bytes_));
  if (!std::ranges::equal(saved, loaded))
    return error(StatusCode::kDataLoss, "the loaded blocks differ from the saved ones");
  const bool viewed = after.bytes_from_views - before.bytes_from_views == bytes_;
  switch (path_.kind) {
    case Kind::dram_views:
      return viewed;
    case Kind::coded:
      return after.chunks_exact - before.chunks_exact == keys_.size();
    case Kind::hbm_views:
      return viewed && last_.tier_bytes[static_cast<size_t>(Tier::hbm)] == bytes_;
    case Kind::device_ring:
      return after.bytes_gpu_direct - before.bytes_gpu_direct == bytes_;
    case Kind::host_ring:
      break;
  }
  return true;
}

Status PathRun::fetch_to_host() {
  std::vector<Fragment> fragments(keys_.size());
  std::vector<FetchItem> items;
  for (size_t i = 0; i < keys_.size(); ++i) {
    fragments[i] = {0, host_region_, i * kHardwareChunkBytes, kHardwareChunkBytes};
    items.push_back({keys_[i], {&fragments[i], 1}});
  }
  FetchOptions options;
  options.by_object = true;
  return wait(client_->fetch(ns_, items, options));
}

StatusOr<double> PathRun::load_ceiling() {
  if (path_.data_path != DataPath::shm) return rate([this] { return fetch_to_host(); });
  const std::byte* const from =
      (path_.kind == Kind::hbm_views ? rig_.memory() : rig_.host()).data();
  return rate([&] { return rig_.copy(&rig_.memory()[bytes_], from, bytes_); });
}

StatusOr<std::optional<PathRates>> PathRun::measure() {
  compute(rig_.host().first(bytes_));
  TERRACE_RETURN_IF_ERROR(rig_.upload(bytes_));
  const SystemClock clock;
  Nanos end = clock.now() + kWarmUpMax;
  Status saved = transfer(false);  // a new node may still populate its DRAM
  while (saved.code() == StatusCode::kResourceExhausted && clock.now() < end)
    saved = transfer(false);
  TERRACE_RETURN_IF_ERROR(saved);
  PathRates rates;
  TERRACE_ASSIGN_OR_RETURN(rates.save,
                           rate([this] { return transfer(false); },
                                [this] { return wait(client_->erase_chunks(ns_, keys_, {})); }));
  const bool may_come = path_.kind == Kind::hbm_views ||
                        (path_.kind == Kind::dram_views && rig_.device()->reads_views());
  end = clock.now() + kWarmUpMax;
  for (uint64_t in_hbm = 0;;) {
    TERRACE_ASSIGN_OR_RETURN(const bool taken, verified_load());
    if (taken) break;
    // Each load brings only a few objects into the HBM tier.
    if (const uint64_t now = last_.tier_bytes[static_cast<size_t>(Tier::hbm)]; now > in_hbm) {
      in_hbm = now;
      end = clock.now() + kWarmUpMax;
    }
    if (!may_come || clock.now() > end) return std::optional<PathRates>();
    pause_for(milliseconds(100));
  }
  TERRACE_ASSIGN_OR_RETURN(rates.load, rate([this] { return transfer(true); }));
  TERRACE_ASSIGN_OR_RETURN(rates.load_ceiling, load_ceiling());
  TERRACE_ASSIGN_OR_RETURN(rates.save_ceiling, rate([this] { return rig_.download(bytes_); }));
  return std::optional(rates);
}

const char* name_of_ceiling(const GpuPath& path) {
  if (path.data_path != DataPath::shm) return "a fetch into host memory";
  return path.kind == Kind::hbm_views ? "a copy within the GPU" : "a copy from pinned memory";
}
}  // namespace

std::span<const GpuPath> gpu_paths() {
  static constexpr std::array<GpuPath, 6> kPaths = {
      {{"DRAM views", Kind::dram_views, DataPath::shm},
       {"coded blocks", Kind::coded, DataPath::shm},
       {"HBM views", Kind::hbm_views, DataPath::shm},
       {"TCP", Kind::host_ring, DataPath::tcp},
       {"RDMA to the host", Kind::host_ring, DataPath::rdma},
       {"RDMA to the GPU", Kind::device_ring, DataPath::rdma}}};
  return kPaths;
}

void check_path(const GpuRig& rig, const GpuPath& path, uint64_t bytes,
                const std::string& transport_options, HardwareReport* report) {
  PathRun run(rig, path, bytes);
  if (const Status opened = run.open(transport_options); !opened.ok()) {
    return report->checks.push_back(
        {path.name, Verdict::warn, "not checked: " + opened.message(), ""});
  }
  const StatusOr<std::optional<PathRates>> measured = run.measure();
  if (!measured.ok()) {
    return report->checks.push_back(
        {path.name, Verdict::fail, measured.status().to_string(), kSendReport});
  }
  if (!*measured) {
    std::string why;
    for (const std::string& fallback : run.fallbacks()) why += (why.empty() ? "" : ". ") + fallback;
    return report->checks.push_back({path.name, Verdict::warn, "right bytes, but by a slower path",
                                     why.empty() ? kSendReport : why});
  }
  const PathRates& rates = **measured;
  const bool slow = rates.load < kSlowShare * rates.load_ceiling;
  report->checks.push_back(
      {path.name, slow ? Verdict::warn : Verdict::ok,
       "right bytes; load " + fixed(rates.load, 2) + " GB/s (" + name_of_ceiling(path) + ": " +
           fixed(rates.load_ceiling, 2) + "); save " + fixed(rates.save, 2) +
           " GB/s (the bus: " + fixed(rates.save_ceiling, 2) + ")",
       slow ? std::string("loads reach less than half of their ceiling; ") + kSendReport : ""});
  report->figures.push_back({{"check", path.name},
                             {"bytes", bytes},
                             {"load_gb_per_s", rates.load},
                             {"load_ceiling_gb_per_s", rates.load_ceiling},
                             {"save_gb_per_s", rates.save},
                             {"save_ceiling_gb_per_s", rates.save_ceiling}});
}
}  // namespace terrace
