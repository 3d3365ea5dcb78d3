#include "client/routing/prompt_runs.h"

#include <algorithm>
#include <utility>

namespace terrace {

PromptRuns::PromptRuns(std::vector<SearchPart> parts) : parts_(std::move(parts)) {
  size_t keys = 0, runs = SIZE_MAX;
  for (size_t p = 0; p < parts_.size(); ++p) {
    first_keys_.push_back(std::exchange(keys, keys + parts_[p].keys.size()));
    if (run_chunks(p) > 0) runs = std::min(runs, parts_[p].keys.size() / run_chunks(p));
  }
  infos_.resize(keys);
  stored_.assign(runs == SIZE_MAX ? 0 : runs, true);
}

RunGrid PromptRuns::grid() const {
  const SearchPart& lead = parts_[0];
  if (run_chunks(0) == 0) return {lead.keys.size(), lead.block_tokens, lead.block_tokens};
  return {stored_.size(), run_chunks(0) * lead.block_tokens, lead.block_tokens};
}

size_t PromptRuns::prefix_tokens(size_t first_token) const {
  const SearchPart& lead = parts_[0];
  const auto is_stored = [&](size_t chunk) {
    return chunk < lead.keys.size() && infos_[chunk].code == StatusCode::kOk;
  };
  const size_t first = first_token / lead.block_tokens;
  size_t end = is_stored(first) ? std::max(first, lead.claimed) : lead.claimed;
  while (is_stored(end)) ++end;
  return end * lead.block_tokens;
}

std::optional<ChunkKey> PromptRuns::key_at(size_t part, size_t index) {
  SearchPart& its = parts_[part];
  if (index >= its.keys.size()) return std::nullopt;
  if (its.named && its.keys[index] == ChunkKey{}) its.keys[index] = its.named->key(index);
  return its.keys[index];
}

/// 0: the part has no runs.
size_t PromptRuns::run_chunks(size_t part) const {
  const auto& runs = parts_[part].runs.info;
  return runs == nullptr ? 0 : runs->run_chunks;
}

/// The part has runs.
SearchPart PromptRuns::runs_without_keys(size_t part) const {
  const SearchPart& its = parts_[part];
  return {its.runs.ns, {}, 0, its.runs.info->tokens_per_chunk, its.whole_bytes * run_chunks(part)};
}

std::vector<SearchPart> PromptRuns::next_search() {
  asked_.clear();
  std::vector<SearchPart> parts;
  if (++searches_ == 1) {
    parts = ask_for_runs();
  } else if (searches_ == 2) {
    const size_t claimed = run_chunks(0) == 0 ? 0 : parts_[0].claimed / run_chunks(0);
    parts = ask_for_chunks(claimed, std::min(std::max(depth(), claimed) + 1, stored_.size()));
  } else if (asked_runs_ > 0 && complete(asked_runs_ - 1)) {
    parts = ask_for_chunks(asked_runs_, stored_.size());
  }
  std::erase_if(parts, [](const SearchPart& part) { return part.keys.empty(); });
  return parts;
}

std::vector<SearchPart> PromptRuns::ask_for_runs() {
  std::vector<SearchPart> parts;
  for (size_t p = 0; p < parts_.size(); ++p) {
    const SearchPart& part = parts_[p];
    const size_t each = run_chunks(p), in_runs = each * stored_.size();
    if (in_runs > 0) {
      parts.push_back(runs_without_keys(p));
      for (size_t last = each - 1; last < in_runs; last += each)
        parts.back().keys.push_back(*key_at(p, last));
      parts.back().next = key_at(p, in_runs);
      asked_.push_back({first_keys_[p], stored_.size(), each});
    }
    add_chunks(p, in_runs, part.keys.size() - in_runs, &parts.emplace_back(part.without_keys()));
    parts.back().tail = in_runs > 0;
  }
  return parts;
}

std::vector<SearchPart> PromptRuns::ask_for_chunks(size_t first_run, size_t end_run) {
  asked_runs_ = end_run;
  std::vector<SearchPart> parts;
  for (size_t p = 0; p < parts_.size(); ++p) {
    parts.push_back(parts_[p].without_keys());
    for (size_t run = first_run; run < end_run; ++run) {
      if (!stored_[run]) add_chunks(p, run * run_chunks(p), run_chunks(p), &parts.back());
    }
  }
  return parts;
}

std::optional<size_t> PromptRuns::only_run_asked() const {
  if (searches_ != 2 || asked_.empty()) return std::nullopt;
  const size_t run = asked_runs_ - 1;
  const size_t its_first_chunk = run * run_chunks(0);
  return asked_.front().first == its_first_chunk && !stored_[run] ? std::optional(run)
                                                                  : std::nullopt;
}

SearchPart PromptRuns::repeated(size_t part) {
  SearchPart again = parts_[part].without_keys();
  again.repeated = true;
  add_keys(part, 0, parts_[part].keys.size(), &again);
  return again;
}

std::vector<SearchPart> PromptRuns::ask_again() {
  std::vector<SearchPart> parts;
  if (searches_ != 2 || asked_.empty() || depth() > 0) return parts;
  for (size_t p = 0; p < parts_.size(); ++p) {
    if (run_chunks(p) > 0 || parts_[p].keys.empty()) continue;
    parts.push_back(repeated(p));
    asked_.push_back({first_keys_[p], parts_[p].keys.size()});
  }
  return parts;
}

std::vector<SearchPart> PromptRuns::parts_without_a_stored_run() {
  std::vector<SearchPart> parts;
  for (size_t p = 0; p < parts_.size(); ++p) {
    if (run_chunks(p) == 0) continue;
    add_keys(p, 0, run_chunks(p), &parts.emplace_back(parts_[p].without_keys()));
  }
  for (size_t p = 0; p < parts_.size(); ++p) {
    if (run_chunks(p) == 0 && !parts_[p].keys.empty()) parts.push_back(repeated(p));
  }
  return parts;
}

void PromptRuns::add_keys(size_t part, size_t first, size_t count, SearchPart* to) {
  for (size_t i = first; i < first + count; ++i) to->keys.push_back(*key_at(part, i));
  to->next = key_at(part, first + count);
}

void PromptRuns::add_chunks(size_t part, size_t first, size_t count, SearchPart* to) {
  add_keys(part, first, count, to);
  asked_.push_back({first_keys_[part] + first, count});
}

void PromptRuns::take(std::span<const KeyInfo> found) {
  auto next = found.begin();
  for (const Asked& asked : asked_) {
    for (size_t i = 0; i < asked.keys; ++i, ++next) {
      if (asked.each > 1 && next->code != StatusCode::kOk) stored_[i] = false;
    }
  }
  next = found.begin();
  for (const Asked& asked : asked_) {
    for (size_t i = 0; i < asked.keys; ++i) {
      KeyInfo info = *next++;
      if (asked.each > 1 && !stored_[i] && info.code == StatusCode::kOk) continue;
      if (infos_[asked.first + i * asked.each].code == StatusCode::kOk) continue;  // asked again
      info.bytes /= asked.each;
      std::fill_n(&infos_[asked.first + i * asked.each], asked.each, info);
    }
  }
}

bool PromptRuns::complete(size_t run) const {
  for (size_t p = 0; p < parts_.size(); ++p) {
    for (size_t i = run * run_chunks(p); i < (run + 1) * run_chunks(p); ++i) {
      if (infos_[first_keys_[p] + i].code != StatusCode::kOk) return false;
    }
  }
  return true;
}

size_t PromptRuns::depth() const {
  return static_cast<size_t>(stored_.rend() - std::find(stored_.rbegin(), stored_.rend(), true));
}

bool PromptRuns::has_chunk_behind(size_t runs) const {
  const size_t chunk = runs * run_chunks(0);
  return !stored_.empty() && run_chunks(0) > 0 && chunk < parts_[0].keys.size() &&
         infos_[chunk].code == StatusCode::kOk;
}

std::vector<ChunkKey> PromptRuns::keys_of_run(size_t run) {
  const size_t first = run * run_chunks(0);
  const size_t end = run < stored_.size() ? first + run_chunks(0) : parts_[0].keys.size();
  std::vector<ChunkKey> keys;
  for (size_t i = first; i < end; ++i) keys.push_back(*key_at(0, i));
  return keys;
}

std::vector<SearchPart> PromptRuns::missing_behind(size_t chunks) {
  std::vector<SearchPart> missing;
  for (size_t p = 0; p < parts_.size(); ++p) {
    const size_t chunk = parts_[p].keys_for(parts_[0], chunks);
    if (chunk == parts_[p].keys.size()) continue;
    if (infos_[first_keys_[p] + chunk].code == StatusCode::kOk) continue;
    const size_t each = run_chunks(p);
    if (each > 0 && chunk / each < stored_.size()) {
      const size_t last_of_run = (chunk / each + 1) * each - 1;
      missing.emplace_back(runs_without_keys(p)).keys = {*key_at(p, last_of_run)};
    }
    missing.emplace_back(parts_[p].without_keys()).keys = {*key_at(p, chunk)};
  }
  return missing;
}

bool PromptRuns::has_single_run() const {
  for (size_t run = 0; run < asked_runs_; ++run) {
    if (!stored_[run] && complete(run)) return true;
  }
  return false;
}
}  // namespace terrace
