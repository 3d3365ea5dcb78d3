// A request for the blocks of a prompt, as the learned policy sees it. Pure functions.
#pragma once
#include <cstdint>
#include <functional>
#include <optional>
#include <span>

#include "base/chunk_key.h"
#include "base/clock.h"
#include "storage/index/block_name.h"

namespace terrace {

/// What the objects of one rank and KV cache group are to their prompt.
enum class PartKind : uint8_t {
  runs,         // they cover the same tokens as the prompt's first part
  tail,         // single blocks behind those tokens
  checkpoints,  // windows or states, of which a prefix needs only the last
  other,        // their position is unknown
};

/// A request and its blocks. Fields that are unknown are -1 or 0.
struct PromptUse {
  double time_s = 0;
  uint32_t category = 0;
  int64_t turn = -1;
  int64_t session = -1;
  uint64_t input_tokens = 0;
  uint64_t output_tokens = 0;
  uint32_t block_tokens = 512;
  std::span<const uint64_t> names;  // of its blocks, in order; equal names mean equal KV

  // Only for a prompt that a client reports as a whole.

  /// The request uses the stored objects that it names. A plain lookup does not.
  bool whole = false;
  /// The first blocks, which some node had.
  uint32_t usable = 0;
  /// More objects belong to each block. Later calls name them.
  bool has_more_parts = false;
  /// Not empty: this is no new request. `names` are consecutive objects of another rank or KV cache
  /// group of the last request, and names[i] belongs to its block places[i].
  std::span<const uint32_t> places{};
  uint64_t before = 0;    // with `places`: the name of the object before names[0]; 0: none
  bool cold = false;      // with `places`: they are cold parts, and each follows its hot part
  bool optional = false;  // with `cold`: the request loads few of them, or none
  PartKind kind = PartKind::runs;
  uint64_t first_token = 0;  // of names[0], in a tail or among the checkpoints
  /// The index id of each name, or kNoEntry. Empty: as far as the learner remembers them.
  std::span<const uint32_t> objects{};

  /// Whether its objects are further shards of the first part's runs.
  bool has_further_shards() const { return !places.empty() && kind == PartKind::runs && !cold; }
  /// The same part without its first objects. It has `places` and `objects`, and runs.
  PromptUse without_first(size_t count) const {
    PromptUse rest = *this;
    if (count > 0) rest.before = names[count - 1];
    rest.names = names.subspan(count);
    rest.places = places.subspan(count);
    rest.objects = objects.subspan(count);
    return rest;
  }
};

/// Returns the time of the newest request after `since` that names the object, of the requests that
/// wait to be learned.
using QueuedRequestSearch = std::function<std::optional<Nanos>(uint64_t name, Nanos since)>;
}  // namespace terrace
