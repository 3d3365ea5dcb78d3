#include "client/routing/prefix_copies.h"

#include <algorithm>
#include <functional>
#include <iterator>

namespace terrace {
namespace {

/// Returns the node from which to copy the part's key with this index. Nullopt: it needs no copy.
using CopySource = std::function<std::optional<uint32_t>(size_t index)>;

/// Adds one job for each source, in the order of the prompt.
void add_copies(const ClusterSearch& search, const PrefixCopy& copy, const SearchPart& part,
                const CopySource& source_of, std::vector<CopyJob>* all) {
  const std::vector<Candidate>& nodes = search.nodes().candidates;
  std::vector<CopyJob> jobs;
  for (size_t i = 0, end = part.keys_for(search.parts()[0], copy.blocks); i < end; ++i) {
    const std::optional<uint32_t> source = source_of(i);
    if (!source) continue;
    const Candidate& from = nodes[*source];
    auto job = std::ranges::find(jobs, from.id, &CopyJob::from);
    if (job == jobs.end()) {
      job = jobs.insert(job, {part.ns, {}, from.id, nodes[copy.to].id, from.takes_puts});
    }
    job->keys.push_back(part.keys[i]);
  }
  std::ranges::move(jobs, std::back_inserter(*all));
}
}  // namespace

std::vector<CopyJob> prefix_copies(const ClusterSearch& search, const PrefixCopy& copy) {
  std::vector<CopyJob> jobs;
  for (size_t p = 0; p < search.parts().size(); ++p) {
    if (search.parts()[p].has_checkpoints()) continue;
    const auto source_of = [&](size_t index) {
      const size_t key = search.first_key(p) + index;
      const uint32_t from = search.holders()[key];
      const bool is_needed = search.holds(from, key) && !search.holds(copy.to, key);
      return is_needed ? std::optional(from) : std::nullopt;
    };
    add_copies(search, copy, search.parts()[p], source_of, &jobs);
  }
  return jobs;
}

std::vector<CopyJob> checkpoint_copies(const ClusterSearch& search, const PrefixCopy& copy,
                                       std::span<const SearchPart> checkpoints,
                                       const KeyPlaces& places) {
  std::vector<CopyJob> jobs;
  for (const SearchPart& part : checkpoints) {
    const std::vector<KeyPlace> known = places.find(part.keys);
    const auto source_of = [&](size_t index) {
      const std::optional<uint32_t> from = search.nodes().index_of_slot(known[index].holder);
      return from != copy.to ? from : std::nullopt;
    };
    add_copies(search, copy, part, source_of, &jobs);
  }
  return jobs;
}
}  // namespace terrace
