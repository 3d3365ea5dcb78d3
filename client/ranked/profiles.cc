// The profiles of client/ranked.h.
//
// Objects are immutable, so each report makes a new version, whose key has the number of reports.
// The key's hash chooses its node, and that node accepts one put of it. A reporter repeats its
// merge until the newest version lists its report.
#include <algorithm>
#include <cmath>

#include "base/bytes.h"
#include "client/ranked.h"
#include "client/ranked/blocking_call.h"
#include "client/ranked/profile_format.h"
#include "client/ranked/rank_layout.h"
#include "client/submit/argument_checks.h"

namespace terrace {
namespace {

class ProfileVersions {
 public:
  ProfileVersions(Client* client, NamespaceId ns, const ChunkKey& name,
                  const RankedOptions& options)
      : client_(client), ns_(ns), call_(client, ns, options) {
    for (uint32_t reports = 1; reports <= kProfileReportsMax; ++reports) {
      ByteWriter bytes;
      bytes.raw(name.digest.data(), sizeof(ChunkKey));
      bytes.u32(reports);
      keys_.push_back(sha256(bytes.take()));
    }
  }

  /// Without reports if there is no version.
  StatusOr<Profile> newest() {
    while (!call_.expired()) {
      auto options = call_.options<LookupOptions>();
      options.uncounted = true;
      call_.started(client_->lookup(ns_, keys_, options));
      const Completion found = call_.wait();
      if (!found.status.ok() && found.status.code() != StatusCode::kNotFound) return found.status;
      stored_.clear();
      uint64_t bytes = 0;
      for (size_t i = 0; i < keys_.size(); ++i) {
        if (found.keys[i].code != StatusCode::kOk) continue;
        stored_.push_back(keys_[i]);
        bytes = found.keys[i].bytes;
      }
      if (stored_.empty()) return Profile{};
      const StatusOr<std::string> object = call_.fetch(stored_.back(), bytes);
      if (object.ok()) return parse_profile(*object);
      if (!raced(object.status())) return object.status();
    }
    return error(StatusCode::kDeadlineExceeded, "other clients keep changing the profile");
  }

  /// Has no effect if another reporter was faster.
  Status offer(const Profile& profile) {
    const Status put =
        call_.put({.key = keys_[profile.reports.size() - 1]}, encode_profile(profile));
    return raced(put) ? ok_status() : put;
  }

  /// Keeps the newest two, so that a lookup that overlaps a report finds one.
  void erase_old() {
    if (stored_.size() <= 2) return;
    (void)call_.for_keys(&Client::erase, std::span(stored_).first(stored_.size() - 2));
  }

 private:
  static bool raced(const Status& status) {
    return status.code() == StatusCode::kNotFound || status.code() == StatusCode::kAborted;
  }

  Client* const client_;
  const NamespaceId ns_;
  BlockingCall call_;
  std::vector<ChunkKey> keys_;    // [reports - 1]
  std::vector<ChunkKey> stored_;  // at the last lookup, oldest first
};

Status merge(uint64_t id, const TableShape& shape, std::span<const float> scores,
             Profile* profile) {
  if (profile->reports.empty()) {
    const std::vector<float> first(scores.begin(), scores.end());
    *profile = {shape.heads, shape.tokens, {id}, first, first};
    return ok_status();
  }
  if (profile->heads != shape.heads || profile->tokens != shape.tokens) {
    return error(StatusCode::kFailedPrecondition,
                 "the profile has " + std::to_string(profile->heads) + " heads and " +
                     std::to_string(profile->tokens) + " tokens, the report " +
                     std::to_string(shape.heads) + " and " + std::to_string(shape.tokens));
  }
  if (profile->reports.size() == kProfileReportsMax) {
    return error(StatusCode::kResourceExhausted, "the profile has all of its " +
                                                     std::to_string(kProfileReportsMax) +
                                                     " reports; begin one with another name");
  }
  profile->reports.push_back(id);
  for (size_t i = 0; i < scores.size(); ++i) {
    profile->sum[i] += scores[i];
    profile->max[i] = std::max(profile->max[i], scores[i]);
  }
  return ok_status();
}
}  // namespace

Status RankedStore::report(std::string_view name, uint64_t id, uint32_t heads,
                           std::span<const float> scores, const RankedOptions& options) const {
  TERRACE_RETURN_IF_ERROR(check_count("scores", scores.size(), kTableRowsMax));
  TERRACE_RETURN_IF_ERROR(check_count("heads of a profile", heads, kTableHeadsMax));
  const TableShape shape{heads, static_cast<uint32_t>(scores.size() / heads), sizeof(float)};
  if (shape.rows() != scores.size() ||
      !std::ranges::all_of(scores, [](float score) { return std::isfinite(score); })) {
    return bad_request(std::to_string(scores.size()) + " scores for " + std::to_string(heads) +
                       " heads; each head needs the same number, and all must be finite");
  }
  TERRACE_ASSIGN_OR_RETURN(const ChunkKey key, client_->raw_key(profiles_, name));
  ProfileVersions versions(client_, profiles_, key, options);
  while (true) {
    TERRACE_ASSIGN_OR_RETURN(Profile profile, versions.newest());
    if (std::ranges::find(profile.reports, id) != profile.reports.end()) break;
    TERRACE_RETURN_IF_ERROR(merge(id, shape, scores, &profile));
    TERRACE_RETURN_IF_ERROR(versions.offer(profile));
  }
  versions.erase_old();
  return ok_status();
}

StatusOr<Profile> RankedStore::profile(std::string_view name, const RankedOptions& options) const {
  TERRACE_ASSIGN_OR_RETURN(const ChunkKey key, client_->raw_key(profiles_, name));
  TERRACE_ASSIGN_OR_RETURN(Profile profile,
                           ProfileVersions(client_, profiles_, key, options).newest());
  if (profile.reports.empty()) return error(StatusCode::kNotFound, "no node has the profile");
  return profile;
}
}  // namespace terrace
