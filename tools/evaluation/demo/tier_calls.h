// The calls of the tier demo to its node: puts and gets of objects by name, and the admin service.
// Blocking; single-threaded.
#pragma once
#include <memory>
#include <string>

#include "proto/tiers.pb.h"
#include "tools/cli/command.h"
#include "tools/cli/objects/files.h"

namespace terrace {

class TierCalls {
 public:
  static constexpr uint64_t kObjectBytes = kMiB;

  /// Opens a new client of the node at `endpoint`. Comes before all other calls.
  Status connect(const std::string& endpoint);

  Status put(const std::string& name, Durability durability, const Retention& retention = {});
  struct Read {
    uint64_t wrong_bytes = 0;
    std::array<uint64_t, kTierCount> tier_bytes{};
  };
  /// Fetches the whole object and compares every byte. kNotFound: a miss.
  StatusOr<Read> get(const std::string& name);
  Status erase(const std::string& name);

  StatusOr<proto::ExplainReply> explain(const std::string& name);
  StatusOr<proto::TierStatusReply> tiers();
  Status pin(const std::string& name, bool pin);
  Status move(const std::string& name, const std::string& to);
  /// Clears the whole namespace.
  StatusOr<proto::ClearProgress> clear();

 private:
  StatusOr<proto::ObjectsOf> object(const std::string& name);

  Globals globals_;
  std::unique_ptr<FileMover> mover_;
};
/// For example "dram, nvme".
std::string tiers_of(const proto::ExplainReply& said);
}  // namespace terrace
