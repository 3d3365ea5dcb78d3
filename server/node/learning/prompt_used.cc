#include "server/node/learning/prompt_used.h"

#include <algorithm>
#include <cstring>
#include <string>
#include <vector>

#include "base/limits.h"
#include "proto/data.pb.h"

namespace terrace {
namespace {
constexpr uint32_t kUsedBlocksMax = 1 << 20;  // of a prompt, before a client cuts it
/// A client cuts a prompt that has more names than a message takes. One with fewer is complete.
constexpr size_t kNamesOfCutPrompt = 100'000;
constexpr size_t kNameBytes = sizeof(uint64_t);

Status check_prompt_used(const proto::PromptUsed& message) {
  const auto wrong = [](const std::string& what) {
    return error(StatusCode::kInvalidArgument, "prompt_used: " + what);
  };
  if (message.usable() > kUsedBlocksMax) {
    return wrong(std::to_string(message.usable()) + " usable blocks; at most " +
                 std::to_string(kUsedBlocksMax));
  }
  for (const proto::PromptUsed::Part& part : message.parts()) {
    if (part.names().size() % kNameBytes == 0) continue;
    return wrong("names of " + std::to_string(part.names().size()) + " bytes; each has 8");
  }
  return ok_status();
}

/// All but the names and the other parts. `blocks`: the names of the first part.
AskedPrompt first_part_of(const proto::PromptUsed& message, uint32_t tokens, uint32_t blocks) {
  AskedPrompt prompt{.ns = NamespaceId{message.parts(0).namespace_id()}, .use = {}, .found = {}};
  prompt.found.usable = std::min(message.usable(), blocks);
  prompt.found.local = std::min(message.here(), prompt.found.usable);
  for (int tier = 0; tier < std::min(message.found_size(), int{kTierCount}); ++tier) {
    prompt.found.by_tier[static_cast<size_t>(tier)] = std::min(message.found(tier), blocks);
  }
  PromptUse& use = prompt.use;
  use.whole = true;
  if (message.parts(0).trailing() > 0) use.kind = PartKind::checkpoints;
  use.usable = prompt.found.usable;
  if (tokens > 0) {
    use.block_tokens = tokens;
    use.input_tokens = message.prompt_tokens();
  }
  if (use.input_tokens == 0) use.input_tokens = uint64_t{blocks} * use.block_tokens;
  use.category = TagTable::category_of(message.tags().type());
  use.session = TagTable::session_of(message.tags().session());
  if (message.tags().turn() > 0) use.turn = message.tags().turn();
  return prompt;
}

/// `lead_tokens`, `blocks`: of the first part. An object of 0 tokens has no known position.
AskedPart other_part_of(const proto::PromptUsed::Part& part, uint32_t tokens, uint32_t lead_tokens,
                        uint32_t blocks) {
  AskedPart out{static_cast<uint32_t>(part.names().size() / kNameBytes), part.trailing() > 0,
                part.cold(), part.tail()};
  out.tokens = tokens;
  out.first = part.first();
  const auto own = static_cast<int64_t>(uint64_t{out.objects} * tokens);
  const auto lead = static_cast<int64_t>(uint64_t{blocks} * lead_tokens);
  if (out.cold || tokens == 0 || lead_tokens == 0) return out;
  if (out.trailing) {
    // Earlier clients do not say where a window begins.
    if (!out.tail || out.first > 0) out.kind = PartKind::checkpoints;
  } else if (out.tail) {
    if (out.first == 0) out.kind = PartKind::tail;
  } else if (own == lead) {  // otherwise they are single blocks in place of some runs
    out.kind = PartKind::runs;
  }
  return out;
}

void count_prompt(const proto::PromptUsed& message, uint32_t tokens, size_t names,
                  ClientAccount* account) {
  uint64_t blocks =
      std::max<uint64_t>(message.parts(0).names().size() / kNameBytes, message.usable());
  if (names >= kNamesOfCutPrompt && tokens > 0) {
    blocks = std::clamp<uint64_t>(message.prompt_tokens() / tokens, blocks, kUsedBlocksMax);
  }
  uint32_t usable = message.usable();
  if (message.run_blocks() > 0) {
    tokens /= message.run_blocks();
    blocks = std::min(message.asked_blocks(), kUsedBlocksMax);
    usable = std::min(message.usable_blocks(), static_cast<uint32_t>(blocks));
  }
  account->prompt_used({NamespaceId{message.parts(0).namespace_id()}, static_cast<double>(tokens)},
                       blocks, usable);
  // The client may state anything, but the qualities must add up to the usable blocks.
  HitQualities hits;
  hits.exact = std::min(message.exact_blocks(), usable);
  hits.hot = std::min<uint64_t>(message.hot_blocks(), usable - hits.exact);
  hits.plain = usable - hits.exact - hits.hot;
  const uint64_t objects = (hits.exact + hits.hot) * static_cast<uint64_t>(message.parts_size());
  hits.bytes_saved = std::min(message.bytes_saved(), objects * kObjectBytesMax);
  account->prompt_hit(hits);
}
}  // namespace

Status prompt_used(const proto::PromptUsed& message, const ChunkTokens& tokens_of,
                   ClientAccount* account, PromptObserver* observer) {
  TERRACE_RETURN_IF_ERROR(check_prompt_used(message));
  if (message.parts().empty()) return ok_status();
  const std::optional<uint32_t> tokens = tokens_of(message.parts(0).namespace_id());
  const auto blocks = static_cast<uint32_t>(message.parts(0).names().size() / kNameBytes);
  if (!tokens || blocks == 0) return ok_status();
  AskedPrompt prompt = first_part_of(message, *tokens, blocks);
  if (message.run_blocks() > 1 && message.run_blocks() <= *tokens) {
    prompt.found.run_blocks = message.run_blocks();
    prompt.found.asked_blocks = std::min<uint32_t>(message.asked_blocks(), kNamesOfCutPrompt);
    prompt.found.usable_blocks = std::min(message.usable_blocks(), prompt.found.asked_blocks);
  }
  std::vector<uint64_t> names;
  for (const proto::PromptUsed::Part& part : message.parts()) {
    const NamespaceId ns{part.namespace_id()};
    const size_t objects = part.names().size() / kNameBytes;
    if (!tokens_of(part.namespace_id()) || objects == 0) continue;
    if (!names.empty()) {
      prompt.others.push_back(
          other_part_of(part, *tokens_of(part.namespace_id()), *tokens, blocks));
    }
    // One more, because the last object of a part may end before the last block does.
    const size_t usable =
        objects_within(prompt.found.usable, blocks, objects) + (objects != blocks ? 1 : 0);
    names.resize(names.size() + objects);
    const std::span<uint64_t> own = std::span(names).last(objects);
    std::memcpy(own.data(), part.names().data(), own.size_bytes());
    account->will_load(ns, own.first(std::min(usable, objects)));
    for (uint64_t& key : own) key = block_name(ns, key);
  }
  count_prompt(message, *tokens, names.size(), account);
  prompt.use.names = names;
  observer->used(std::move(prompt));
  return ok_status();
}
}  // namespace terrace
