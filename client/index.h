// Vectors that point at stored objects, in the index services of a cluster.
//
//   auto index = terrace::IndexClient::open(config, client);
//   (*index)->add("handbook", entries);
//   auto nearest = (*index)->search("handbook", question, 5);
//
// A scope is a set of entries of one tenant. No call sees another scope. One service holds a whole
// scope, and scopes spread over the services by their names. proto/index_limits.h has the limits.
//
// Rules for all calls:
// - They are thread-safe, and block for their `deadline` at most.
// - kInvalidArgument names the argument and its limit.
// - kUnavailable and kDeadlineExceeded are misses. After one, calls to that service fail at once
//   for four times as long as the call has waited, and for 5 s at most.
// - kFailedPrecondition: the scope has other dimensions, or no node names an index service.
// - kUnauthenticated, kPermissionDenied.
#pragma once
#include <chrono>
#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "client/terrace.h"
#include "proto/index_limits.h"

namespace terrace {

class IndexServices;  // client/index/index_services.h

inline constexpr std::chrono::milliseconds kIndexReadDeadline{1000};
inline constexpr std::chrono::milliseconds kIndexWriteDeadline{10'000};

/// Its views need to last only for the call.
struct VectorEntry {
  uint64_t id = 0;                   // unique in the scope
  std::span<const float> vector{};   // finite, and not all zero; its length has no effect
  std::string_view key{};            // of the object on the nodes
  std::string_view data{};           // returned with the entry
  std::chrono::milliseconds ttl{0};  // 0: until it is evicted or removed
  /// What a hit saves. At its quota a tenant loses the least worth * log(2 + uses) first.
  float worth = 1;
};

struct Neighbor {
  uint64_t id = 0;
  float similarity = 0;  // the cosine
  uint32_t uses = 0;
  std::string key;
  std::string data;
  std::vector<std::string> notes;  // the entry's last ones, oldest first
};

/// Notes are small records of the callers, through which they share what they have learned.
struct IndexUpdate {
  uint64_t id = 0;  // of the entry, for the next two; an entry that is gone is skipped
  bool used = false;
  std::string_view entry_note{};  // empty: none
  std::string_view scope_note{};
};

struct NoteCursor {
  uint64_t log = 0;  // changes when the scope begins anew; 0: there is no such scope
  uint64_t sequence = 0;
};
struct ScopeNotes {
  std::vector<std::string> notes;  // oldest first
  NoteCursor next;
};

class IndexClient {
 public:
  using Duration = std::chrono::milliseconds;

  /// Uses the services that the nodes of `client` name, with the tenant, token and TLS files of
  /// `config`. The client must outlive the index. Does not use the network.
  static StatusOr<std::unique_ptr<IndexClient>> open(const ClientConfig& config,
                                                     const Client* client);
  /// Uses these services instead: HOST[:PORT], with commas between them. All clients of a tenant
  /// must write them alike, in any order.
  static StatusOr<std::unique_ptr<IndexClient>> open(const ClientConfig& config,
                                                     const std::string& endpoints);
  ~IndexClient();

  /// An entry replaces the one with its id. All vectors of a scope have as many dimensions as its
  /// first. On return the entries survive a kill of a service that has a data directory. A long
  /// list goes in several requests, each with the deadline: after an error a part may be there.
  /// kResourceExhausted: the tenant's quota, or the service's memory or disk.
  /// `ns`: the namespace of the objects. A purge of the first one that is named removes the scope.
  Status add(std::string_view scope, std::span<const VectorEntry> entries,
             Duration deadline = kIndexWriteDeadline, std::string_view ns = {});
  /// At most `count` entries, nearest first. None if there is no such scope. The search is exact in
  /// small scopes, and approximate in large ones.
  StatusOr<std::vector<Neighbor>> search(std::string_view scope, std::span<const float> vector,
                                         uint32_t count, Duration deadline = kIndexReadDeadline);
  Status update(std::string_view scope, const IndexUpdate& update,
                Duration deadline = kIndexReadDeadline);
  /// The scope's notes from `after` on, or from the oldest if that cursor is of another log.
  StatusOr<ScopeNotes> read_notes(std::string_view scope, NoteCursor after,
                                  Duration deadline = kIndexReadDeadline);
  /// Returns how many of the entries were there. Long lists as for add().
  StatusOr<uint64_t> remove(std::string_view scope, std::span<const uint64_t> ids,
                            Duration deadline = kIndexWriteDeadline);
  /// Removes the scope with its notes, and returns the number of its entries.
  StatusOr<uint64_t> clear(std::string_view scope, Duration deadline = kIndexWriteDeadline);
  /// HOST:PORT of the service that holds the scope, or would get it.
  StatusOr<std::string> service_of(std::string_view scope, Duration deadline = kIndexReadDeadline);

 private:
  IndexClient(std::string tenant, std::unique_ptr<IndexServices> services);
  const std::string tenant_;
  const std::unique_ptr<IndexServices> services_;
};
}  // namespace terrace
