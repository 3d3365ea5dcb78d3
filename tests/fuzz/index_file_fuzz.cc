// Goal: no bytes in a log or snapshot of the index service crash its start or a later search, give
// a similarity outside -1 to 1, or unbalance the quotas. Method: every input is tried unchanged and
// with corrected checksums.
#include <sys/mman.h>

#include <algorithm>
#include <cstring>
#include <string>

#include "base/system/crc32c.h"
#include "base/system/handle.h"
#include "server/index/store/record_file.h"

namespace terrace::vectors {
namespace {

void try_file(const std::string& bytes) {
  const Fd file(::memfd_create("log", MFD_CLOEXEC));
  TERRACE_CHECK(write_at(file.get(), "log", 0, bytes).ok());
  ScopeNames names;
  Catalog catalog(&names);
  const StatusOr<FileRead> read = read_records(file.get(), "log", &catalog);
  TERRACE_CHECK(!read.ok() || read->whole_bytes <= bytes.size());
  catalog.finish_loading();
  for (const auto& [log, scope] : catalog.scopes()) {
    std::vector<float> query(std::max(1U, scope->dimensions()));
    query[0] = 1;
    proto::IndexSearchReply reply;
    TERRACE_CHECK(scope->search(query, 3, 0, &reply).ok());
    for (const auto& found : reply.neighbors()) TERRACE_CHECK(std::abs(found.similarity()) <= 1);
    proto::IndexReadNotesReply notes;
    scope->read_notes(0, &notes);
  }
  catalog.clear();
  TERRACE_CHECK(catalog.bytes() == 0 && catalog.expiring().empty());
}

void correct_checksums(std::string* bytes) {
  const auto put = [&](size_t at, size_t from, size_t count) {
    const uint32_t crc = crc32c(std::string_view(*bytes).substr(from, count));
    std::memcpy(&(*bytes)[at], &crc, sizeof crc);
  };
  for (size_t at = kFileHeadBytes; at + kRecordHeaderBytes <= bytes->size();) {
    const uint32_t body_bytes = ByteReader(std::string_view(*bytes).substr(at)).u32();
    put(at + 16, at + kRecordHeaderBytes, body_bytes);
    put(at + 20, at, 20);
    at += kRecordHeaderBytes + body_bytes;
  }
}

std::string sample(bool with_removals) {
  const float vectors[] = {1, 0, 0.6F, 0.8F};
  const EntryFields fields[] = {{1, 1, 0, 1, "key", "data", vectors},
                                {2, 2, 99, 3, "", "", vectors + 2}};
  const std::string_view notes[] = {"one", "two"};
  const EntryRef entries[] = {std::make_shared<Entry>()};
  entries[0]->id = entries[0]->serial = 2;
  const uint16_t lists[] = {1};
  const uint64_t ids[] = {1};
  const BinaryIndex index(Centroids(2, {0.8F, 0.4F, 1, 0, 0.6F, 0.8F}), 3, 2);
  Change change;
  change.scope(7, "tenant", "scope");
  change.add(7, 2, fields);
  change.history(7, 1, 5, 2, notes);
  change.notes(7, 4, notes);
  change.index(7, index);
  change.lists(7, index, entries, lists);
  if (with_removals) {
    change.remove(7, ids);
    change.scope(8, "tenant", "other");
    change.drop(8);
  }
  change.mark();
  return file_head().append(change.finish());
}
}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const uint8_t* data, size_t size) {
  std::string bytes(reinterpret_cast<const char*>(data), size);
  try_file(bytes);
  correct_checksums(&bytes);
  try_file(bytes);
  return 0;
}

extern "C" size_t TerraceFuzzSeed(size_t i, uint8_t* out, size_t out_max) {
  if (i >= 2) return 0;
  const std::string bytes = sample(i == 1);
  TERRACE_CHECK(bytes.size() <= out_max);
  std::copy(bytes.begin(), bytes.end(), out);
  return bytes.size();
}
}  // namespace terrace::vectors
