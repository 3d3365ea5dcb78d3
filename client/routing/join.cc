#include "client/routing/join.h"

#include <algorithm>

#include "base/check.h"
#include "client/session/put_codes.h"

namespace terrace {

Join::Join(size_t items) : locations_(items) {
  whole_.key_codes.resize(items);
}

uint32_t Join::add(std::vector<uint32_t> items) {
  const auto part = static_cast<uint32_t>(parts_.size());
  for (uint32_t k = 0; k < items.size(); ++k) locations_.at(items[k]) = {part, k};
  parts_.push_back({std::move(items)});
  ++running_;
  return part;
}

std::optional<uint32_t> Join::advance_layers() {
  uint32_t ready = ~uint32_t{0};
  for (const Part& part : parts_) {
    if (!part.ended) ready = std::min(ready, part.layers);
  }
  if (running_ == 0) ready = whole_layers_;
  if (ready <= published_) return std::nullopt;
  published_ = ready;
  return ready;
}

void Join::merge_status(const Part& part, const std::string& node, const Status& status) {
  const StatusCode have = whole_.status.code();
  if (status.ok() || (have != StatusCode::kOk && have != StatusCode::kNotFound)) return;
  // A miss is a normal result, so any other error replaces it.
  if (have == StatusCode::kNotFound && status.code() == StatusCode::kNotFound) return;
  if (node.empty()) return void(whole_.status = status);
  whole_.status = error(
      status.code(), "node " + node + ", with " + std::to_string(part.items.size()) + " of the " +
                         std::to_string(locations_.size()) + " keys: " + status.message());
}

std::vector<uint32_t> Join::ended(uint32_t number, const std::string& node, Completion completion) {
  Part& part = parts_[number];
  TERRACE_CHECK(!part.ended && completion.key_codes.size() == part.items.size());
  part.ended = true;
  --running_;
  if (!completion.views.empty()) whole_.views.resize(locations_.size());
  std::vector<uint32_t> failed;
  bool some_left = false;
  for (size_t k = 0; k < part.items.size(); ++k) {
    const uint32_t item = part.items[k];
    if (locations_[item].first != number) {
      some_left = true;
      continue;
    }
    const StatusCode code = whole_.key_codes[item] = completion.key_codes[k];
    if (!is_stored(code)) failed.push_back(item);
    if (!completion.views.empty()) whole_.views[item] = std::move(completion.views[k]);
  }
  if (completion.status.ok()) whole_layers_ = std::max(whole_layers_, part.layers);
  const auto has_status = [&](uint32_t item) {
    return whole_.key_codes[item] == completion.status.code();
  };
  if (!some_left || std::any_of(failed.begin(), failed.end(), has_status)) {
    merge_status(part, node, completion.status);
  } else if (!failed.empty()) {  // the part's status is about items that have left
    const StatusCode code = whole_.key_codes[failed[0]];
    merge_status(part, node, error(code, name_of(code)));
  }
  whole_.bytes += completion.bytes;
  for (size_t t = 0; t < kTierCount; ++t) whole_.tier_bytes[t] += completion.tier_bytes[t];
  return failed;
}

Completion Join::take() {
  TERRACE_CHECK(done());
  return std::move(whole_);
}
}  // namespace terrace
