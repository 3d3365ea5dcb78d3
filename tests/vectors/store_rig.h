// An index store in a scratch directory, with a clock that the test sets, and short forms of its
// calls.
#pragma once
#include <gtest/gtest.h>

#include <atomic>
#include <filesystem>
#include <fstream>
#include <iterator>
#include <set>
#include <string>
#include <vector>

#include "server/index/store/index_store.h"
#include "tests/vectors/vector_data.h"

namespace terrace::vectors {

inline std::vector<float> vector_of(uint64_t seed, size_t dimensions = 8) {
  Prng prng(seed);
  std::vector<float> vector(dimensions);
  add_noise(vector, 3, false, &prng);
  return vector;
}

inline std::string bytes_of(std::span<const float> values) {
  return {reinterpret_cast<const char*>(values.data()), values.size_bytes()};
}

inline proto::IndexEntry* add_to(proto::IndexAddRequest* request, uint64_t id,
                                 std::span<const float> vector) {
  request->set_dimensions(static_cast<uint32_t>(vector.size()));
  request->mutable_vectors()->append(bytes_of(vector));
  proto::IndexEntry* entry = request->add_entries();
  entry->set_id(id);
  return entry;
}

inline std::string content_of(const std::string& path) {
  std::string bytes(std::filesystem::file_size(path), '\0');
  std::ifstream(path, std::ios::binary).read(bytes.data(), std::ssize(bytes));
  return bytes;
}

class StoreRig {
 public:
  StoreRig() {
    scratch_ = std::filesystem::temp_directory_path() / "terrace-test-XXXXXX";
    TERRACE_CHECK(::mkdtemp(scratch_.data()) != nullptr);
    options.directory = scratch_;
    options.unix_ms = [this] { return now_ms.load(); };
  }
  ~StoreRig() {
    store.reset();
    std::filesystem::remove_all(scratch_);
  }

  /// Also again. The store writes nothing when it closes, so this is as a kill between two calls.
  void open() {
    store.reset();
    auto opened = IndexStore::open(options);
    if (!opened.ok()) throw std::runtime_error(opened.status().to_string());
    store = *std::move(opened);
  }
  std::string path(const std::string& name) const { return scratch_ + "/" + name; }
  void write(const std::string& name, const std::string& bytes) const {
    std::ofstream(path(name), std::ios::binary) << bytes;
  }
  std::set<std::string> files() const {
    std::set<std::string> names;
    for (const auto& file : std::filesystem::directory_iterator(scratch_)) {
      names.insert(file.path().filename());
    }
    return names;
  }

  template <class Request>
  Request request() const {
    Request made;
    made.mutable_scope()->set_name(scope);
    return made;
  }
  Status add(const proto::IndexAddRequest& entries) {
    proto::IndexAddReply reply;
    return store->add(tenant, entries, &reply);
  }
  /// The vector of each id is vector_of(id).
  Status add(uint64_t first, uint64_t count = 1, float worth = 0, uint64_t ttl_ms = 0) {
    auto entries = request<proto::IndexAddRequest>();
    for (uint64_t id = first; id < first + count; ++id) {
      proto::IndexEntry* entry = add_to(&entries, id, vector_of(id));
      entry->set_worth(worth);
      entry->set_ttl_ms(ttl_ms);
    }
    return add(entries);
  }
  StatusOr<proto::IndexSearchReply> search(std::span<const float> vector, uint32_t count) const {
    auto query = request<proto::IndexSearchRequest>();
    query.set_vector(bytes_of(vector));
    query.set_count(count);
    proto::IndexSearchReply reply;
    TERRACE_RETURN_IF_ERROR(store->search(tenant, query, &reply));
    return reply;
  }
  /// Of a scope with at most 256 entries.
  std::set<uint64_t> ids() const {
    std::set<uint64_t> all;
    const auto found = search(vector_of(0), 256);
    for (const auto& neighbor : found->neighbors()) all.insert(neighbor.id());
    return all;
  }
  Status update(uint64_t id, bool used, const std::string& entry_note = {},
                const std::string& scope_note = {}) {
    auto change = request<proto::IndexUpdateRequest>();
    change.set_id(id);
    change.set_used(used);
    change.set_entry_note(entry_note);
    change.set_scope_note(scope_note);
    proto::IndexUpdateReply reply;
    return store->update(tenant, change, &reply);
  }
  proto::IndexReadNotesReply notes(uint64_t log = 0, uint64_t sequence = 0) const {
    auto cursor = request<proto::IndexReadNotesRequest>();
    cursor.set_log(log);
    cursor.set_sequence(sequence);
    proto::IndexReadNotesReply reply;
    TERRACE_CHECK(store->read_notes(tenant, cursor, &reply).ok());
    return reply;
  }
  /// No ids: the scope.
  uint64_t remove(const std::vector<uint64_t>& ids) {
    auto removal = request<proto::IndexRemoveRequest>();
    removal.mutable_ids()->Add(ids.begin(), ids.end());
    removal.set_all(ids.empty());
    proto::IndexRemoveReply reply;
    TERRACE_CHECK(store->remove(tenant, removal, &reply).ok());
    return reply.removed();
  }
  IndexTenantStats stats() const {
    for (const IndexTenantStats& of : store->stats().tenants) {
      if (of.tenant == tenant) return of;
    }
    return {};
  }

  IndexStoreOptions options;
  std::atomic<int64_t> now_ms{1'700'000'000'000};
  std::string tenant = "t";  // of the calls
  std::string scope = "s";
  std::unique_ptr<IndexStore> store;

 private:
  std::string scratch_;
};

using Ids = std::set<uint64_t>;
}  // namespace terrace::vectors
