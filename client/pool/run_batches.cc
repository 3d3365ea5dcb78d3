#include "client/pool/run_batches.h"

#include <algorithm>
#include <numeric>
#include <string>

namespace terrace {
namespace {

Status check_descriptions(const BlockBatch& batch, const NamespaceInfo& ns) {
  for (const size_t count :
       {batch.raw_keys.size(), batch.recompute_us.size(), batch.positions.size()}) {
    if (count == 0 || count == batch.keys.size()) continue;
    return error(StatusCode::kInvalidArgument,
                 "save: " + std::to_string(count) + " raw keys, times or positions for " +
                     std::to_string(batch.keys.size()) + " keys; give none, or one for each");
  }
  if (ns.codec != nullptr)
    TERRACE_RETURN_IF_ERROR(ns.codec->check(batch.scores, batch.keys.size()));
  return batch.retention.validate();
}

Status check_runs(const BlockBatch& batch, const NamespaceInfo* runs, RunBatches::Use use) {
  if (runs == nullptr) {
    return error(StatusCode::kInvalidArgument, "a batch has runs: call open_runs() first");
  }
  const int64_t length = runs->run_chunks, outside = use == RunBatches::Use::load ? length - 1 : 0;
  const int64_t last = std::ssize(batch.keys) + outside - length;
  int64_t next = -outside;
  for (const ChunkRun& run : batch.runs) {
    if (run.first < next || run.first > last) {
      return error(StatusCode::kInvalidArgument,
                   "a run of " + std::to_string(length) + " chunks begins at key " +
                       std::to_string(run.first) + "; it must be from " + std::to_string(next) +
                       " to " + std::to_string(last));
    }
    next = run.first + length;
    if (next > std::ssize(batch.keys) || batch.keys[static_cast<size_t>(next - 1)] == run.key)
      continue;
    return error(StatusCode::kInvalidArgument, "the run at key " + std::to_string(run.first) +
                                                   " must have the key of its last chunk");
  }
  return ok_status();
}

/// Reorders [run][chunk][head][token] to [run][head][chunk][token].
Scores scores_of_runs(const Scores& given, const NamespaceInfo& ns, std::vector<float>* values) {
  if (ns.codec == nullptr || given.values.empty()) return {};
  const uint32_t run_tokens = ns.codec->score_tokens(), tokens = run_tokens / ns.run_chunks;
  const size_t each = size_t{given.heads} * given.tokens;
  for (size_t run = 0; run < given.values.size(); run += each * ns.run_chunks) {
    for (size_t head = 0; head < each; head += given.tokens) {
      for (uint32_t token = 0; token < run_tokens; ++token) {
        values->push_back(given.values[run + token / tokens * each + head + token % given.tokens]);
      }
    }
  }
  return {*values, given.heads, run_tokens};
}
}  // namespace

std::vector<uint32_t> KeysOfChunks::keys(size_t chunk) const {
  std::vector<uint32_t> keys(count(chunk));
  std::iota(keys.begin(), keys.end(), ranges_[chunk].first);
  return keys;
}

std::vector<StatusCode> KeysOfChunks::key_codes(std::span<const StatusCode> codes) const {
  // A save of a key that exists has succeeded too.
  std::vector<StatusCode> all(end_, StatusCode::kAlreadyExists);
  for (size_t chunk = 0; chunk < codes.size(); ++chunk) {
    if (codes[chunk] == StatusCode::kAlreadyExists) continue;
    for (StatusCode& code : std::span(all).subspan(ranges_[chunk].first, count(chunk))) {
      if (code == StatusCode::kAlreadyExists || code == StatusCode::kOk) code = codes[chunk];
    }
  }
  return all;
}

BlockBatch part_of(const BlockBatch& batch, size_t first, size_t end) {
  const size_t keys = batch.keys.size();
  const auto cut = [&](auto list) {
    const size_t each = list.size() / keys;
    return list.subspan(first * each, (end - first) * each);
  };
  BlockBatch part = batch;
  part.keys = cut(batch.keys);
  part.block_ids = cut(batch.block_ids);
  part.raw_keys = cut(batch.raw_keys);
  part.recompute_us = cut(batch.recompute_us);
  part.positions = cut(batch.positions);
  part.scores.values = cut(batch.scores.values);
  if (batch.parent && first > 0) part.parent = batch.keys[first - 1];
  part.exact_first -= static_cast<uint32_t>(std::min<size_t>(batch.exact_first, first));
  part.exact_last -= static_cast<uint32_t>(std::min<size_t>(batch.exact_last, keys - end));
  part.runs = {};
  return part;
}

StatusOr<RunBatches> RunBatches::resolve(const OpenedNamespaces& namespaces,
                                         const BlockTransfer& transfer, Use use) {
  RunBatches out;
  for (size_t b = 0; b < transfer.batches.size(); ++b) {
    const BlockBatch& batch = transfer.batches[b];
    if (transfer.is_further_shard(b)) out.keys_.repeat(static_cast<uint32_t>(batch.keys.size()));
    TERRACE_ASSIGN_OR_RETURN(const auto single, namespaces.find(batch.ns));
    TERRACE_RETURN_IF_ERROR(BlockMap::check_ids(batch.pool, batch.block_ids, batch.keys.size()));
    if (use == Use::save) TERRACE_RETURN_IF_ERROR(check_descriptions(batch, *single));
    const OpenedNamespaces::Listed ns = namespaces.runs_of(batch.ns);
    if (!batch.runs.empty()) TERRACE_RETURN_IF_ERROR(check_runs(batch, ns.info.get(), use));
    const auto within = [&batch](int64_t key) {
      return static_cast<size_t>(std::clamp<int64_t>(key, 0, std::ssize(batch.keys)));
    };
    size_t next = 0;
    for (auto run = batch.runs.begin(); run != batch.runs.end();) {
      const auto first = run;
      int64_t end = first->first;
      for (; run != batch.runs.end() && run->first == end; ++run) end += ns.info->run_chunks;
      out.add_single(part_of(batch, next, within(first->first)));
      next = within(end);
      out.add_runs(part_of(batch, within(first->first), next), ns, {first, run}, use);
    }
    out.add_single(part_of(batch, next, batch.keys.size()));
  }
  return out;
}

void RunBatches::add_single(const BlockBatch& batch) {
  if (batch.keys.empty()) return;
  batches_.push_back(batch);
  for (size_t i = 0; i < batch.keys.size(); ++i) keys_.add(1);
}

/// The runs follow each other, and `batch` has only keys of theirs.
void RunBatches::add_runs(BlockBatch batch, const OpenedNamespaces::Listed& ns,
                          std::span<const ChunkRun> runs, Use use) {
  Values& own = *values_.emplace_back(std::make_unique<Values>());
  const size_t length = ns.info->run_chunks, keys = batch.keys.size();
  const size_t blocks = batch.block_ids.size() / keys;
  const auto skipped = static_cast<size_t>(std::max<int64_t>(-runs[0].first, 0));
  own.block_ids.assign(runs.size() * length * blocks, BlockMap::kSkipped);
  std::ranges::copy(batch.block_ids, &own.block_ids[skipped * blocks]);
  uint32_t exact_first = 0, exact_last = 0;
  for (size_t run = 0, first = 0; run < runs.size(); ++run) {
    const size_t end = std::min((run + 1) * length - skipped, keys);
    own.keys.push_back(runs[run].key);
    keys_.add(static_cast<uint32_t>(end - first));
    exact_first += first < batch.exact_first ? 1 : 0;
    exact_last += keys - end < batch.exact_last ? 1 : 0;
    if (!batch.raw_keys.empty()) own.raw_keys.push_back(batch.raw_keys[end - 1]);
    if (!batch.positions.empty()) own.positions.push_back(batch.positions[end - 1]);
    if (!batch.recompute_us.empty()) {
      const auto times = batch.recompute_us.subspan(first, end - first);
      own.recompute_us.push_back(std::reduce(times.begin(), times.end()));
    }
    first = end;
  }
  batch.ns = ns.ns;
  batch.keys = own.keys;
  batch.block_ids = own.block_ids;
  batch.raw_keys = own.raw_keys;
  batch.recompute_us = own.recompute_us;
  batch.positions = own.positions;
  batch.exact_first = exact_first;
  batch.exact_last = exact_last;
  if (use == Use::save) batch.scores = scores_of_runs(batch.scores, *ns.info, &own.scores);
  batches_.push_back(std::move(batch));
}
}  // namespace terrace
