// One engine, and a node on which each tenant has another bandwidth: a prompt can be loaded over
// links of any speed. Each prompt is stored by all tenants. Blocking; single-threaded.
#pragma once
#include <memory>
#include <string>
#include <vector>

#include "client/terrace.h"
#include "tools/cli/command.h"
#include "tools/evaluation/prefill/prefill_way.h"
#include "tools/evaluation/reference_engine/engine.h"
#include "tools/evaluation/reference_engine/kv_store.h"
#include "tools/evaluation/scratch_node.h"

namespace terrace {

/// The node caps a tenant at this rate at least; 0: no cap.
inline constexpr double kLinkRateMin = 1 << 20;

/// Whether two answers have the same logits, bit by bit.
bool same_bits(const std::vector<float>& a, const std::vector<float>& b);
/// The middle one, or the later of the two middle ones. `times` must not be empty.
Nanos middle_time(std::vector<Nanos> times);

/// The order of the members matters: they are destroyed from last to first.
class PrefillRig {
 public:
  /// The engine only, to measure how fast it computes before there is a node.
  static StatusOr<std::unique_ptr<PrefillRig>> create(LoadedModel model, uint32_t context);
  /// The rate, in bytes per second, at which loading the prompt takes as long as computing it.
  StatusOr<double> even_rate(std::span<const uint32_t> prompt);
  /// Starts the node with a tenant for each rate, in bytes per second.
  Status start_node(const std::vector<double>& rates, const std::string& directory);
  /// After the node was killed: starts an empty one, with new clients.
  Status replace_node();

  /// The tenants of these links store the KV of the first `tokens` tokens. All tenants forget the
  /// last prompt.
  Status store(std::span<const uint32_t> prompt, uint32_t tokens, std::span<const size_t> links);
  /// `link`: index of the rate. Its client learns how long computing took.
  StatusOr<Answer> answer(std::span<const uint32_t> prompt, size_t link, PrefillWay way);
  /// The client of `link` believes the rates of `other`, as if the link had changed a moment ago.
  void mistake(size_t link, size_t other);

  /// Only with a multi-head model are there layer inputs. Else `planned` does what token_split
  /// does.
  bool has_inputs() const { return has_inputs_; }
  Engine& engine() { return *engine_; }
  LocalNode& node() { return node_.process(); }
  /// Of one token's KV.
  uint64_t token_bytes() const { return token_bytes_; }

 private:
  struct Link {
    std::unique_ptr<Client> client;
    std::unique_ptr<KvStore> store;
  };
  PrefillRig() = default;
  Status open_link(size_t index);
  Status erase(const Link& link) const;

  const SystemClock clock_{};
  size_t link_count_ = 0;
  ScratchNode node_;
  uint64_t token_bytes_ = 0;
  std::vector<uint32_t> stored_;  // tokens
  bool has_inputs_ = false;
  std::unique_ptr<Engine> engine_;  // before the clients, which use its pool
  std::vector<Link> links_;
};
}  // namespace terrace
