// Counts what the client of one session asks of the cache and what it gets. Loop thread only.
//
// A lookup asks for its keys. A fetch or view asks only for keys that the client has not looked up
// before. An object that a client fetches in several parts counts with the part that has its first
// byte. A prompt that a client reports as a whole asks for each of its blocks once, whatever its
// ranks and groups, and no session asks for its usable keys again by a fetch or view.
#pragma once
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "base/clock.h"
#include "server/node/accounting/account_table.h"
#include "server/node/accounting/looked_up_keys.h"
#include "storage/requests/chunk_reader.h"

namespace terrace {

/// A namespace, and the tokens of each of its objects. 0 tokens: it holds files.
struct AskedNamespace {
  NamespaceId id{};
  double tokens = 0;
};

/// An object that a client received.
struct ServedObject {
  ServedObject(Tier from, uint64_t size, uint64_t stated_us)
      : tier(from), bytes(size), recompute_us(stated_us) {}
  ServedObject(Tier from, const ChunkReader& reader);
  Tier tier;
  uint64_t bytes;
  uint64_t recompute_us;  // time to compute it again, as the engine stated it; 0: unknown
};

/// The usable blocks of a prompt: whole chunks, both parts, and the hot part alone.
struct HitQualities {
  uint64_t plain = 0, exact = 0, hot = 0;
  uint64_t bytes_saved = 0;  // against whole chunks
};

class ClientAccount {
 public:
  ClientAccount(AccountTable* table, const Clock* clock, const std::string& tenant,
                const std::string& client);
  ~ClientAccount();
  ClientAccount(const ClientAccount&) = delete;
  ClientAccount& operator=(const ClientAccount&) = delete;

  /// A lookup was answered: the client can use keys[i] if found[i].
  void looked_up(const AskedNamespace& ns, std::span<const ChunkKey> keys,
                 const std::vector<bool>& found);
  /// A client has reported a prompt of `blocks` blocks, of which it can load the first `usable`.
  /// `ns.tokens`: of a block.
  void prompt_used(const AskedNamespace& ns, uint64_t blocks, uint64_t usable) {
    count(ns, usable, blocks - usable);
  }
  void prompt_hit(const HitQualities& hits);
  /// The keys with these values of ChunkKeyHash are usable ones of that prompt.
  void will_load(NamespaceId ns, std::span<const uint64_t> keys) { prompt_keys_->add(ns, keys); }
  /// A fetch or view gave the client an object.
  void served(const AskedNamespace& ns, const ChunkKey& key, const ServedObject& object);
  /// The same for an object whose request another node has counted.
  void delivered(const AskedNamespace& ns, const ServedObject& object);
  /// The same for a cold part. Its hot part has counted for the block.
  void served_cold_part(Tier tier) {
    row_->counters.served_objects[static_cast<size_t>(tier)].add();
  }
  /// A fetch or view did not give the client an object, so the engine must compute it.
  void missed(const AskedNamespace& ns, const ChunkKey& key);
  void sent(Tier tier, uint64_t bytes);
  /// A fetch or view that served `objects` has ended. `waited`: how long an engine waited for it.
  void load_ended(uint64_t objects, Nanos waited);

 private:
  void count(const AskedNamespace& ns, uint64_t found, uint64_t missed);
  const Clock* const clock_;
  const std::shared_ptr<AccountRow> row_;
  LookedUpKeys* const prompt_keys_;  // of all sessions
  LookedUpKeys looked_up_;
};
}  // namespace terrace
