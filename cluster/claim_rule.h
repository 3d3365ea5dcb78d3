// Decides whether engines should claim the prompts that their GPUs hold. A claimed copy leaves the
// node first. That makes room for conversations that the node would miss, but a conversation that
// moves to another engine then misses. The rule counts both kinds of returns, with claims or
// without. No I/O, no clock. Thread-confined.
#pragma once
#include <cstdint>
#include <span>
#include <unordered_map>
#include <vector>

#include "base/chunk_key.h"

namespace terrace {

/// Uses 1 MiB after the first requested().
class ClaimRule {
 public:
  struct Request {
    NamespaceId ns{};
    uint64_t engine = 0;              // any number that tells the engines apart
    std::span<const uint64_t> names;  // block_name() of its blocks, first to last
  };
  /// This node is the request's home. `usable`: its first blocks that are stored or claimed.
  void requested(const Request& request, size_t usable);
  /// The request has asked this node, and may get another home.
  void searched(const Request& request);
  bool claims_pay(NamespaceId ns) const;
  void forget(NamespaceId ns) { returns_.erase(ns); }

 private:
  /// The last block of a prompt. Its conversation returns with a request that has this block.
  struct PromptEnd {
    uint64_t name = 0;
    uint64_t engine = 0;
  };
  /// Of the blocks of the last returns.
  struct Share {
    double part = 0;
    double whole = 0;
    /// `kept`: the share of the earlier returns that still counts.
    void add(double kept, size_t blocks, size_t of_blocks);
    double value() const { return part / whole; }
  };
  struct Returns {
    uint64_t count = 0;
    Share moved;   // another engine has asked for them
    Share missed;  // the same engine has asked for them in vain
  };
  PromptEnd& slot_of(uint64_t name) { return ends_[name % ends_.size()]; }
  size_t returning_blocks(std::span<const uint64_t> names);
  bool count_if_moved(const Request& request, size_t blocks);
  void add_return(NamespaceId ns, size_t blocks, size_t moved, size_t missed);

  std::vector<PromptEnd> ends_;  // a later one replaces an earlier one in its slot
  std::unordered_map<NamespaceId, Returns> returns_;
};
}  // namespace terrace
