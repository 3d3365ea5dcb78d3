#include "server/node/learning/access_log.h"

#include <cmath>

namespace terrace {

void AccessLog::add(const AskedNamespace& ns, const ChunkKey& key, const ObjectAccess& access) {
  constexpr Nanos kReaderGone = seconds(10);
  if (!recording()) return;
  if (access.position == 0) request_at_ = clock_->now();
  if (request_at_ - read_at_ >= kReaderGone) {
    ring_ = std::vector<AccessRecord>();
    first_ = end_;
    return;
  }
  const uint64_t name = block_name(ns.id, key);
  record(end_) = {.access = access,
                  .at = request_at_,
                  .ns = ns.id,
                  .tokens = static_cast<uint32_t>(std::lround(ns.tokens)),
                  .name = name,
                  .parent = access.position == 0 ? 0 : record(end_ - 1).name,
                  .tags = tags_->of(name).value_or(ObjectTags())};
  if (++end_ - first_ > records_max_) ++first_;
}

std::vector<AccessRecord> AccessLog::read(uint64_t* next, size_t records, uint64_t* lost) {
  read_at_ = clock_->now();
  ring_.resize(records_max_);
  if (*next == kFromNow) *next = end_;
  if (*next < first_) {
    *lost += first_ - *next;
    *next = first_;
  }
  const auto inside_request = [&] { return *next < end_ && record(*next).access.position > 0; };
  for (; inside_request(); ++*next) ++*lost;
  std::vector<AccessRecord> out;
  for (; (*next < end_ && out.size() < records) || inside_request(); ++*next) {
    out.push_back(record(*next));
  }
  return out;
}
}  // namespace terrace
