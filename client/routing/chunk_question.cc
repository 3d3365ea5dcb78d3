#include "client/routing/chunk_question.h"

#include <algorithm>
#include <utility>

#include "base/bytes.h"
#include "base/limits.h"
#include "proto/data.pb.h"
#include "proto/message_kind.h"

namespace terrace {
namespace {
/// vLLM's hashes of 29,000 tokens. A turn that adds more takes seconds, so a round trip is little.
constexpr size_t kNamesBytesMax = size_t{64} << 10;
}  // namespace

ChunkQuestion::ChunkQuestion(const SearchPart& lead, std::vector<std::string> suffixes)
    : chunks_namespace_(lead.ns),
      lead_(*lead.named),
      suffixes_(std::move(suffixes)),
      run_chunks_(lead.runs.info->run_chunks) {}

std::optional<ChunkQuestion> ChunkQuestion::of(std::span<const SearchPart> parts) {
  const SearchPart& lead = parts[0];
  if (!lead.named || lead.runs.info == nullptr || lead.whole_bytes != 0) return std::nullopt;
  if (lead.keys.size() < lead.runs.info->run_chunks) return std::nullopt;
  std::vector<std::string> suffixes;
  for (const SearchPart& part : parts) {
    if (part.runs.info == nullptr) continue;
    if (part.ns != lead.ns || part.named->names != lead.named->names) return std::nullopt;
    suffixes.push_back(part.named->suffix);
  }
  ChunkQuestion question(lead, std::move(suffixes));
  if (question.keys() > kKeysPerRequestMax) return std::nullopt;
  return question;
}

ChunkQuestion::Runs ChunkQuestion::runs_from(std::optional<size_t> first) const {
  const Names& names = *lead_.names;
  const size_t runs = names.size() / run_chunks_;
  const size_t run_bytes = run_chunks_ * (sizeof(uint32_t) + lead_.longest_name);
  const size_t fitting = std::clamp<size_t>(kNamesBytesMax / run_bytes, 1, kKeysPerRequestMax);
  const size_t begin = std::min(first.value_or(runs - std::min(runs, fitting)), runs);
  return {begin, std::min(begin + fitting, runs)};
}

void ChunkQuestion::write(Runs runs, std::span<const ChunkKey> run_keys,
                          proto::ChunksBehindRuns* out) const {
  ByteWriter names;
  for (size_t chunk = runs.first * run_chunks_; chunk < runs.end * run_chunks_; ++chunk) {
    names.text((*lead_.names)[chunk]);
  }
  ByteWriter suffixes;
  for (const std::string& suffix : suffixes_) suffixes.text(suffix);
  out->set_runs(pack_keys(run_keys.subspan(runs.first, runs.end - runs.first)));
  out->set_run_chunks(static_cast<uint32_t>(run_chunks_));
  out->set_names(names.take());
  out->set_suffixes(suffixes.take());
  out->set_fingerprint(pack_keys({&lead_.ns->digest, 1}));
  out->set_salt(lead_.tenant);
}
}  // namespace terrace
