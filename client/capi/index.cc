// The calls of terrace_index.h.
#include "client/index.h"

#include <deque>
#include <utility>

#include "client/capi/handle.h"
#include "client/capi/terrace_index.h"

struct terrace_index {
  std::unique_ptr<terrace::IndexClient> index;
};

namespace terrace::capi {
namespace {

std::string_view view_of(terrace_bytes bytes) {
  return {static_cast<const char*>(bytes.address), bytes.count};
}

IndexClient::Duration deadline_of(const terrace_scope* scope, IndexClient::Duration otherwise) {
  return scope->deadline_ms == 0 ? otherwise : IndexClient::Duration(scope->deadline_ms);
}

/// Owns what the pointers of its base refer to.
class OwnedIndexReply : public terrace_index_reply {
 public:
  explicit OwnedIndexReply(std::vector<Neighbor> found)
      : terrace_index_reply{}, found_(std::move(found)) {
    for (const Neighbor& one : found_) {
      neighbors_.push_back({one.id, one.similarity, one.uses, at(one.key), at(one.data),
                            list(one.notes), one.notes.size()});
    }
    neighbors = neighbors_.data();
    neighbor_count = neighbors_.size();
  }
  explicit OwnedIndexReply(ScopeNotes read) : terrace_index_reply{}, texts_(std::move(read.notes)) {
    notes = list(texts_);
    note_count = texts_.size();
    next = {read.next.log, read.next.sequence};
  }
  explicit OwnedIndexReply(std::string endpoint)
      : terrace_index_reply{}, texts_{std::move(endpoint)} {
    service = texts_[0].c_str();
  }

 private:
  static terrace_bytes at(const std::string& bytes) { return {bytes.data(), bytes.size()}; }
  const terrace_bytes* list(const std::vector<std::string>& texts) {
    std::vector<terrace_bytes>& made = lists_.emplace_back();
    for (const std::string& one : texts) made.push_back(at(one));
    return made.data();
  }

  std::vector<Neighbor> found_;
  std::vector<std::string> texts_;
  std::vector<terrace_neighbor> neighbors_;
  std::deque<std::vector<terrace_bytes>> lists_;
};

template <class T>
int32_t report_reply(StatusOr<T> result, terrace_index_reply** reply) {
  *reply = result.ok() ? new OwnedIndexReply(std::move(*result)) : nullptr;
  return report(result.status());
}

int32_t report_removed(const StatusOr<uint64_t>& result, uint64_t* removed) {
  if (removed != nullptr) *removed = result.ok() ? *result : 0;
  return report(result.status());
}
}  // namespace
}  // namespace terrace::capi

namespace capi = terrace::capi;
using terrace::kIndexReadDeadline;
using terrace::kIndexWriteDeadline;

int32_t terrace_index_open(terrace_client* client, const char* endpoints, terrace_index** index) {
  const std::string list = capi::text(endpoints);
  auto opened = list.empty() ? terrace::IndexClient::open(client->config, client->client.get())
                             : terrace::IndexClient::open(client->config, list);
  *index = opened.ok() ? new terrace_index{std::move(*opened)} : nullptr;
  return capi::report(opened.status());
}

void terrace_index_free(terrace_index* index) {
  delete index;
}

int32_t terrace_index_add(terrace_index* index, const terrace_scope* scope,
                          const terrace_index_entry* entries, size_t count) {
  return terrace_index_add_for(index, scope, nullptr, entries, count);
}

int32_t terrace_index_add_for(terrace_index* index, const terrace_scope* scope,
                              const char* namespace_name, const terrace_index_entry* entries,
                              size_t count) {
  std::vector<terrace::VectorEntry> all;
  all.reserve(count);
  for (const terrace_index_entry& entry : std::span(entries, count)) {
    all.push_back({entry.id, std::span(entry.vector, entry.dimensions), capi::view_of(entry.key),
                   capi::view_of(entry.data), std::chrono::milliseconds(entry.ttl_ms),
                   entry.worth});
  }
  return capi::report(index->index->add(capi::view_of(scope->name), all,
                                        capi::deadline_of(scope, kIndexWriteDeadline),
                                        capi::text(namespace_name)));
}

int32_t terrace_index_search(terrace_index* index, const terrace_scope* scope, const float* vector,
                             size_t dimensions, uint32_t count, terrace_index_reply** reply) {
  return capi::report_reply(
      index->index->search(capi::view_of(scope->name), {vector, dimensions}, count,
                           capi::deadline_of(scope, kIndexReadDeadline)),
      reply);
}

int32_t terrace_index_update(terrace_index* index, const terrace_scope* scope, uint64_t id,
                             int32_t used, terrace_bytes entry_note, terrace_bytes scope_note) {
  return capi::report(
      index->index->update(capi::view_of(scope->name),
                           {id, used != 0, capi::view_of(entry_note), capi::view_of(scope_note)},
                           capi::deadline_of(scope, kIndexReadDeadline)));
}

int32_t terrace_index_read_notes(terrace_index* index, const terrace_scope* scope,
                                 terrace_note_cursor after, terrace_index_reply** reply) {
  return capi::report_reply(
      index->index->read_notes(capi::view_of(scope->name), {after.log, after.sequence},
                               capi::deadline_of(scope, kIndexReadDeadline)),
      reply);
}

int32_t terrace_index_remove(terrace_index* index, const terrace_scope* scope, const uint64_t* ids,
                             size_t count, uint64_t* removed) {
  return capi::report_removed(index->index->remove(capi::view_of(scope->name), {ids, count},
                                                   capi::deadline_of(scope, kIndexWriteDeadline)),
                              removed);
}

int32_t terrace_index_clear(terrace_index* index, const terrace_scope* scope, uint64_t* removed) {
  return capi::report_removed(index->index->clear(capi::view_of(scope->name),
                                                  capi::deadline_of(scope, kIndexWriteDeadline)),
                              removed);
}

int32_t terrace_index_service_of(terrace_index* index, const terrace_scope* scope,
                                 terrace_index_reply** reply) {
  return capi::report_reply(index->index->service_of(capi::view_of(scope->name),
                                                     capi::deadline_of(scope, kIndexReadDeadline)),
                            reply);
}

void terrace_index_reply_free(terrace_index_reply* reply) {
  delete static_cast<capi::OwnedIndexReply*>(reply);
}
