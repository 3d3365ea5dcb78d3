#include "server/node/learning/request_log.h"

#include <algorithm>

namespace terrace {
namespace {

/// A trace has one size of blocks, and short prompts have no runs. So each run becomes its blocks.
/// The blocks of the tail are named after the last run and the length of the prompt.
void expand_runs(LoggedRequest* request) {
  FoundBlocks& found = request->prompt.found;
  const std::vector<uint64_t> runs = std::move(request->names);
  const size_t each = found.run_blocks;
  const uint64_t tail = runs.back() + each * (1 + request->prompt.use.input_tokens);
  request->names.assign(std::clamp<size_t>(found.asked_blocks, 1, (runs.size() + 1) * each - 1), 0);
  for (size_t i = 0; i < request->names.size(); ++i)
    request->names[i] = (i / each < runs.size() ? runs[i / each] : tail) + i % each;
  request->prompt.use.block_tokens /= found.run_blocks;
  found.usable = std::min(found.usable_blocks, static_cast<uint32_t>(request->names.size()));
  for (uint32_t& blocks : found.by_tier) blocks *= found.run_blocks;
}
}  // namespace

void RequestLog::add(const AskedPrompt& prompt, Nanos now) {
  if (now - last_read_ >= kReaderGone) {
    first_ += requests_.size();
    requests_.clear();
    blocks_ = 0;
    return;
  }
  requests_.push_back({prompt, {prompt.use.names.begin(), prompt.use.names.end()}});
  requests_.back().prompt.use.names = {};
  if (prompt.found.run_blocks > 1) expand_runs(&requests_.back());
  blocks_ += requests_.back().names.size();
  while (blocks_ > blocks_max_) {
    blocks_ -= requests_.front().names.size();
    requests_.pop_front();
    ++first_;
  }
}

std::vector<LoggedRequest> RequestLog::read(uint64_t* next, size_t blocks, uint64_t* lost,
                                            Nanos now) {
  last_read_ = now;
  if (*next == kFromNow) *next = first_ + requests_.size();
  if (*next < first_) {
    *lost += first_ - *next;
    *next = first_;
  }
  std::vector<LoggedRequest> out;
  for (size_t taken = 0; *next < first_ + requests_.size() && taken < blocks; ++*next) {
    out.push_back(requests_[*next - first_]);
    taken += out.back().names.size();
  }
  return out;
}
}  // namespace terrace
