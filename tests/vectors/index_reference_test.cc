// Seeded calls go to the store and to a plain reference, and every answer must be the same.
#include <deque>
#include <map>

#include "proto/index_limits.h"
#include "tests/long_run.h"
#include "tests/vectors/store_rig.h"

namespace terrace::vectors {
namespace {

struct PlainEntry {
  std::vector<float> vector;
  std::string data;
  int64_t expires_ms = 0;
  uint32_t uses = 0;
  std::deque<std::string> notes;
};
struct PlainScope {
  std::map<uint64_t, PlainEntry> entries;
  std::vector<std::string> notes;
};
using Plain = std::map<std::pair<std::string, std::string>, PlainScope>;

double cosine(std::span<const float> a, std::span<const float> b) {
  double ab = 0, aa = 0, bb = 0;
  for (size_t i = 0; i < a.size(); ++i) ab += a[i] * b[i], aa += a[i] * a[i], bb += b[i] * b[i];
  return ab / std::sqrt(aa * bb);
}

class Comparison : public StoreRig {
 public:
  explicit Comparison(uint64_t seed) : prng(seed) {
    for (const char* owner : {"a", "ab"}) {
      for (const char* name : {"", "b"}) plain[{owner, name}];
    }
  }

  void change(bool with_ttl) {
    auto& [name, of] = *std::next(plain.begin(), static_cast<int>(prng.below(plain.size())));
    std::tie(tenant, scope) = name;
    const uint64_t what = prng.below(200);
    if (what < 80) {
      add_some(&of, with_ttl);
    } else if (what < 160) {
      update_one(&of);
    } else if (what < 190) {
      const std::vector<uint64_t> some = {prng.below(kIds), prng.below(kIds), prng.below(kIds)};
      uint64_t removed = 0;
      for (const uint64_t id : some) removed += of.entries.erase(id);
      EXPECT_EQ(remove(some), removed);
    } else if (what < 192) {
      EXPECT_EQ(remove({}), of.entries.size());
      of = {};
    } else {
      now_ms += static_cast<int64_t>(prng.below(100));
      for (auto& [unused, each] : plain) {
        std::erase_if(each.entries, [&](const auto& entry) {
          return entry.second.expires_ms != 0 && entry.second.expires_ms <= now_ms;
        });
      }
    }
  }

  /// Asks for more neighbors than there are, so every kind of search must return all.
  void compare(const Plain& expected) {
    for (const auto& [name, of] : expected) {
      std::tie(tenant, scope) = name;
      const std::vector<float> query = vector_of(prng.next(), 19);
      const auto found = search(query, kIndexNeighborsMax);
      ASSERT_EQ(found->neighbors().size(), std::ssize(of.entries));
      float before = 1;
      for (const proto::IndexNeighbor& neighbor : found->neighbors()) {
        ASSERT_TRUE(of.entries.contains(neighbor.id()));
        const PlainEntry& entry = of.entries.at(neighbor.id());
        ASSERT_NEAR(neighbor.similarity(), cosine(query, entry.vector), 1e-5);
        ASSERT_LE(neighbor.similarity(), before);
        before = neighbor.similarity();
        ASSERT_EQ(neighbor.key(), std::to_string(neighbor.id()));
        ASSERT_EQ(neighbor.data(), entry.data);
        ASSERT_EQ(neighbor.uses(), entry.uses);
        ASSERT_TRUE(std::ranges::equal(neighbor.notes(), entry.notes));
      }
      ASSERT_TRUE(std::ranges::equal(notes().notes(), of.notes));
    }
  }

  Prng prng;
  Plain plain;

 private:
  static constexpr uint64_t kIds = 120;

  void add_some(PlainScope* of, bool with_ttl) {
    auto entries = request<proto::IndexAddRequest>();
    for (uint64_t left = 1 + prng.below(8); left > 0; --left) {
      const uint64_t id = prng.below(kIds);
      PlainEntry& entry = of->entries[id] = {};
      entry.vector = vector_of(prng.next(), 19);
      entry.data = std::string(prng.below(20), static_cast<char>(prng.next()));
      const int64_t ttl_ms = with_ttl && prng.chance(30) ? 1 + std::ssize(entry.data) * 20 : 0;
      entry.expires_ms = ttl_ms == 0 ? 0 : now_ms + ttl_ms;
      proto::IndexEntry* sent = add_to(&entries, id, entry.vector);
      sent->set_key(std::to_string(id));
      sent->set_data(entry.data);
      sent->set_ttl_ms(static_cast<uint64_t>(ttl_ms));
    }
    ASSERT_TRUE(add(entries).ok());
  }

  void update_one(PlainScope* of) {
    const uint64_t id = prng.below(prng.chance(50) ? 2 : kIds);
    const bool used = prng.chance(50);
    const std::string entry_note = prng.chance(70) ? std::to_string(prng.next()) : "";
    const std::string scope_note = prng.chance(30) ? std::to_string(prng.next()) : "";
    ASSERT_TRUE(update(id, used, entry_note, scope_note).ok());
    if (!scope_note.empty()) of->notes.push_back(scope_note);
    if (!of->entries.contains(id)) return;
    PlainEntry& entry = of->entries[id];
    entry.uses += used ? 1 : 0;
    if (!entry_note.empty()) entry.notes.push_back(entry_note);
    if (entry.notes.size() > kIndexEntryNotesKept) entry.notes.pop_front();
  }
};

TEST(IndexReference, AgreesThroughAllKindsSnapshotsAndRestarts) {
  for (uint64_t seed = 1; seed <= (testing::is_long_run() ? 100 : 2); ++seed) {
    SCOPED_TRACE(seed);
    Comparison run(seed);
    run.options.exact_bytes_max = 20 * 256;
    run.options.binary_entries_min = 60;
    run.options.log_bytes_min = 0;
    run.open();
    IndexStoreStats seen;
    for (int step = 1; step <= 2000; ++step) {
      run.change(true);
      if (step % 20 != 0) continue;
      ASSERT_NO_FATAL_FAILURE(run.compare(run.plain)) << step;
      if (step % 100 != 0) continue;
      if (run.prng.chance(70)) run.store->settle();
      const IndexStoreStats now = run.store->stats();
      seen.graph_scopes += now.graph_scopes;
      seen.binary_scopes += now.binary_scopes;
      seen.snapshots += now.snapshots;
      if (run.prng.chance(50)) run.open();
      ASSERT_EQ(run.store->stats().damaged_files, 0U);
    }
    EXPECT_GT(seen.graph_scopes, 0U);
    EXPECT_GT(seen.binary_scopes, 0U);
    EXPECT_GT(seen.snapshots, 0U);
    for (const auto& [name, of] : run.plain) {
      std::tie(run.tenant, run.scope) = name;
      run.remove({});
    }
    EXPECT_EQ(run.store->stats().bytes, 0U);
  }
}

TEST(IndexReference, ALogCutAnywhereHoldsExactlyTheWholeChanges) {
  Comparison run(7);
  run.open();
  std::map<size_t, Plain> by_length = {{content_of(run.path("log.1")).size(), run.plain}};
  for (int step = 0; step < 60; ++step) {
    run.change(false);
    by_length[std::filesystem::file_size(run.path("log.1"))] = run.plain;
  }
  const std::string log = content_of(run.path("log.1"));
  const uint64_t stride = testing::is_long_run() ? 1 : 200;
  for (size_t cut = by_length.begin()->first; cut <= log.size();
       cut += 1 + run.prng.below(stride)) {
    SCOPED_TRACE(cut);
    run.store.reset();
    run.write("log.1", log.substr(0, cut));
    run.open();
    run.plain = std::prev(by_length.upper_bound(cut))->second;
    ASSERT_NO_FATAL_FAILURE(run.compare(run.plain));
    run.change(false);  // goes where the torn change was
    run.open();
    ASSERT_NO_FATAL_FAILURE(run.compare(run.plain));
    ASSERT_EQ(run.store->stats().damaged_files, 0U);
  }
}
}  // namespace
}  // namespace terrace::vectors
