#include "server/node/learning/tag_table.h"

#include <algorithm>
#include <array>
#include <string_view>

#include "base/chunk_key.h"
#include "base/identity.h"

namespace terrace {
namespace {
/// Saved parameters of the policy contain these numbers, so they must not change.
constexpr std::array<std::string_view, 5> kTypes = {"system", "document", "history", "answer",
                                                    "tool"};

uint32_t category_of(const std::string& type) {
  if (type.empty()) return 0;
  const auto* const known = std::find(kTypes.begin(), kTypes.end(), type);
  return 1 + static_cast<uint32_t>(known - kTypes.begin());
}

int64_t session_of(const std::string& session) {
  if (session.empty()) return -1;
  return static_cast<int64_t>(ChunkKeyHash()(sha256(session)) >> 12);
}
}  // namespace

void TagTable::add(uint64_t name, const Retention& retention) {
  if (retention.type.empty() && retention.session.empty()) return;
  ObjectTags& tags = entry_for(name);
  tags.session = session_of(retention.session);
  tags.turn = retention.turn;
  tags.category = category_of(retention.type);
}

void TagTable::add_output(uint64_t name, uint32_t tokens) {
  entry_for(name).output_tokens = tokens;
}

ObjectTags& TagTable::entry_for(uint64_t name) {
  if (tags_.empty()) tags_.resize(kTags);
  Entry& entry = tags_[name % kTags];
  if (entry.name != name) entry = {name, {}};
  return entry.tags;
}

std::optional<ObjectTags> TagTable::of(uint64_t name) const {
  if (tags_.empty() || tags_[name % kTags].name != name) return std::nullopt;
  return tags_[name % kTags].tags;
}

void TagTable::describe(size_t found, PromptUse* prompt) const {
  if (tags_.empty()) return;
  const size_t first = found > kTries ? found - kTries : 0;
  for (size_t i = found; i-- > first;) {
    const std::optional<ObjectTags> its = of(prompt->names[i]);
    if (!its) continue;
    prompt->category = its->category;
    prompt->session = its->session;
    prompt->output_tokens = its->output_tokens;
    if (its->session >= 0) prompt->turn = int64_t{its->turn} + 1;  // it follows what was stored
    return;
  }
}
}  // namespace terrace
