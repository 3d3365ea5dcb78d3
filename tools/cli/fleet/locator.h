// Finds out how much of a prompt each node has. Its lookups count neither as uses nor as hits.
// Thread-safe.
#pragma once
#include <array>
#include <chrono>
#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "client/terrace.h"
#include "kernels/mutex.h"
#include "tools/cli/fleet/locate_query.h"
#include "tools/cli/fleet/vllm_hashes.h"

namespace terrace {

/// The longest prefix of a prompt that one node has on all ranks.
struct NodePrefix {
  NodeInfo node;
  Status failure;  // the node did not answer; the other fields count what it had said before
  uint64_t blocks = 0;
  std::array<uint64_t, kTierCount> blocks_by_tier{};  // the slowest tier that a block is read from
  uint64_t bytes = 0;
  double load_s = 0;
};

struct Location {
  std::string ns;
  uint32_t block_tokens = 0;      // 0: the objects belong to no prompt
  uint64_t blocks = 0;            // of the query
  std::vector<NodePrefix> nodes;  // the longest prefix first, then the fastest load
};

class Locator {
 public:
  struct Options {
    VllmHashing vllm;
    std::array<double, kTierCount> bytes_per_s{};  // at which engines load from each tier
    std::chrono::milliseconds deadline{200};       // of each lookup
  };
  /// `client` outlives this object.
  Locator(Client* client, Options options) : client_(client), options_(std::move(options)) {}

  /// Lets queries name this namespace. Blocks if it is new. Errors of Client::open_namespace().
  Status add_namespace(const std::string& name, const Fingerprint& fingerprint);
  /// kNotFound: no namespace fits the query. kInvalidArgument: several do, its keys do not follow
  /// from tokens, or they are too many.
  StatusOr<Location> locate(LocateQuery query);

 private:
  struct Opened {
    std::string name;
    NamespaceId id{};
    std::string model, weights;
    uint32_t block_tokens = 0;
    uint32_t lookahead = 0;   // see vllm_lookahead_tokens()
    bool superseded = false;  // by any namespace that the current vLLM connector writes to
    bool of_prompts = false;  // its objects are the consecutive blocks of prompts
    enum class Keys : uint8_t { own, vllm, sdk } keys = Keys::own;  // how they follow from tokens
    std::string layout{}, layout_of_runs{};  // its own, and that of the namespaces with its runs
  };
  /// A namespace whose objects have `blocks` consecutive blocks each.
  struct Source {
    NamespaceId id{};
    size_t blocks = 1;
  };
  /// A node whose prefix may go on, and what it has of the keys that are being asked for.
  struct Candidate {
    NodePrefix* prefix = nullptr;
    std::vector<KeyInfo> infos{};
  };
  StatusOr<Opened> choose(const LocateQuery& query) const;
  /// Block after block, each with the keys of all ranks.
  StatusOr<std::vector<ChunkKey>> keys_of(const Opened& ns, const LocateQuery& query) const;
  /// The runs of the namespace, and then the namespace itself.
  std::vector<Source> sources_of(const Opened& ns) const;
  /// Asks those of `nodes` that lack some of their infos, which begin at key `first` of `prompt`.
  void ask(const Source& source, std::span<const ChunkKey> prompt, size_t first, uint32_t ranks,
           std::span<Candidate> nodes);
  bool add_blocks(std::span<const KeyInfo> infos, uint32_t ranks, NodePrefix* prefix) const;

  Client* const client_;
  const Options options_;
  mutable Mutex mutex_;
  std::map<std::string, Opened> namespaces_ TERRACE_GUARDED_BY(mutex_);
};
}  // namespace terrace
