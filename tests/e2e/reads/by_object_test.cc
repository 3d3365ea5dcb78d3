// Goal: reads and frames that cross sections deliver exactly the requested bytes, in either order,
// and damage inside one fails only its object. Method: a real node with chunks of random planes,
// some with padding between them. Random ranges are fetched from DRAM and, after a restart, from
// NVMe. All of the engine's memory is compared.
#include <algorithm>
#include <csignal>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <optional>

#include "base/limits.h"
#include "tests/e2e/harness.h"

namespace terrace::e2e {
namespace {

class ByObject : public OverEachPath {
 protected:
  static constexpr uint32_t kChunks = 5;

  /// Stores new chunks, whose planes have whole sectors or not.
  void store(Prng* prng) {
    model_.model_id = std::to_string(prng->next());
    model_.geometry.tokens_per_chunk = 16;
    model_.geometry.layers.clear();
    for (uint64_t layers = 8 + prng->below(30); layers > 0; --layers) {
      const auto width = static_cast<uint16_t>(prng->chance(70) ? 128 : 1 + prng->below(300));
      const auto heads = static_cast<uint16_t>(prng->chance(10) ? 20 : 1 + prng->below(3));
      model_.geometry.layers.push_back({heads, width, Dtype::bf16, Attention::gqa, 0, -1, 0});
    }
    bytes_ = total_bytes(sections_of(model_.geometry, 16));
    connect();
    stored_.resize(kChunks * bytes_);
    prng->fill(stored_);
    std::ranges::copy(stored_, client_->memory().begin());
    PutOptions options;
    options.durability = Durability::nvme;
    for (uint32_t i = 0; i < kChunks; ++i) {
      const Fragment whole{0, client_->region(), i * bytes_, bytes_};
      const PutItem item{.key = client_->key(std::to_string(i)), .fragments = {&whole, 1}};
      ASSERT_EQ(finish(client_->sdk().put(client_->ns(), {&item, 1}, options)).bytes, bytes_);
    }
  }

  /// Fetches `ranges` of each chunk; the others become gaps. Returns the items' codes.
  std::vector<StatusCode> fetch(uint32_t ranges, bool by_object, Tier tier, Prng* prng) {
    std::ranges::fill(client_->memory(), std::byte{0});
    std::vector<std::byte> right(stored_.size());
    std::vector<std::vector<Fragment>> fragments(kChunks);
    std::vector<FetchItem> items;
    for (uint32_t i = 0; i < kChunks; ++i) {
      for (uint64_t range = 0, part = bytes_ / ranges; range < ranges; ++range) {
        const uint64_t skip = ranges == 1 ? 0 : prng->below(part / 2);
        const uint64_t length = ranges == 1 ? part : 1 + prng->below(part - skip);
        const uint64_t at = i * bytes_ + range * part + skip;
        fragments[i].push_back({at - i * bytes_, client_->region(), at, length});
        std::copy_n(&stored_[at], length, &right[at]);
      }
      items.push_back({client_->key(std::to_string(i)), fragments[i]});
    }
    std::atomic<uint64_t> arrived = 0;
    FetchOptions options;
    options.by_object = by_object;
    options.bytes_arrived = &arrived;
    const Completion done = finish(client_->sdk().fetch(client_->ns(), items, options));
    for (uint32_t i = 0; i < done.key_codes.size(); ++i) {
      if (done.key_codes[i] != StatusCode::kOk) continue;
      EXPECT_EQ(std::memcmp(&client_->memory()[i * bytes_], &right[i * bytes_], bytes_), 0) << i;
    }
    EXPECT_EQ(done.tier_bytes[static_cast<size_t>(tier)], done.bytes);
    EXPECT_EQ(arrived, done.bytes);
    return done.key_codes;
  }

  /// Leaves the chunks on NVMe only. `stopped` runs while no node does.
  void restart(const std::function<void()>& stopped = [] {}) {
    node_->signal(SIGTERM);
    node_->wait();
    stopped();
    node_ = start_node();
    connect();
  }

  /// Changes the stored copy of the byte at `at` of all chunks' bytes.
  void damage(uint64_t at) {
    const auto* const wanted = reinterpret_cast<const char*>(&stored_[at]);
    for (const auto& entry : std::filesystem::directory_iterator(data_.path())) {
      if (!entry.is_regular_file()) continue;
      std::fstream file(entry.path(), std::ios::in | std::ios::out | std::ios::binary);
      std::string all(entry.file_size(), 0);
      file.read(all.data(), static_cast<std::streamsize>(all.size()));
      const size_t found = all.find(wanted, 0, 16);
      if (found == std::string::npos) continue;
      file.seekp(static_cast<std::streamoff>(found)).put(static_cast<char>(*wanted ^ 1));
    }
  }

  const std::vector<StatusCode> all_ok_ = std::vector(kChunks, StatusCode::kOk);
  uint64_t bytes_ = 0;  // of a chunk

 private:
  std::unique_ptr<NodeProcess> start_node() const {
    return std::make_unique<NodeProcess>(std::vector<std::string>{
        "--data-directory", data_.path(), "--nvme-bytes", "80MiB", "--scrub-period-s", "0",
        "--dram-bytes", "64MiB", "--slab-bytes", "64MiB", "--promote-hits", "255"});
  }
  void connect() { client_.emplace(node_->endpoint(), kChunks * bytes_ + kMiB, model_); }
  Completion finish(const StatusOr<OpId>& op) {
    EXPECT_EQ(op.status().to_string(), "OK");
    return op.ok() ? *client_->sdk().wait(*op, std::chrono::seconds(60)) : Completion{};
  }

  const ScratchDirectory data_;
  std::unique_ptr<NodeProcess> node_ = start_node();
  Fingerprint model_;
  std::optional<TestClient> client_;
  std::vector<std::byte> stored_;
};

TEST_P(ByObject, ranges_come_exactly_from_each_tier_and_damage_fails_one_object) {
  Prng prng(static_cast<uint64_t>(GetParam()));
  store(&prng);
  for (const Tier tier : {Tier::dram, Tier::nvme}) {
    if (tier == Tier::nvme) restart();
    for (const uint32_t ranges : {1u, 2u, 7u, 60u}) {
      for (const bool by_object : {false, true}) {
        EXPECT_EQ(fetch(ranges, by_object, tier, &prng), all_ok_) << ranges << " " << by_object;
      }
    }
  }
  restart([this] { damage(3 * bytes_ - 16); });  // in the last section of chunk 2
  std::vector<StatusCode> codes = all_ok_;
  codes[2] = StatusCode::kDataLoss;
  EXPECT_EQ(fetch(1, true, Tier::nvme, &prng), codes);
}

INSTANTIATE_TEST_SUITE_P(Paths, ByObject, ::testing::Values(DataPath::tcp, DataPath::shm),
                         name_of_path);
}  // namespace
}  // namespace terrace::e2e
