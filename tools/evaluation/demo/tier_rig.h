// The test bed of the tier demo: a node with three small tiers, a client, and calls of the admin
// service. Blocking; single-threaded.
#pragma once
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "proto/tiers.pb.h"
#include "tools/cli/command.h"
#include "tools/cli/objects/files.h"
#include "tools/evaluation/local_node.h"
#include "tools/evaluation/temporary_directory.h"

namespace terrace {

class TierRig {
 public:
  static constexpr uint64_t kObjectBytes = kMiB;
  static constexpr uint64_t kDramBytes = 16 * kMiB;
  static constexpr uint64_t kNvmeBytes = 48 * kMiB;
  static constexpr uint64_t kPinnedMax = 2 * kMiB;

  /// Starts a node with a keeper, so that the contents of its DRAM tier survive a kill.
  static StatusOr<std::unique_ptr<TierRig>> start(const std::string& directory);
  /// Kills the node with SIGKILL and starts a new one with its data. Returns the time until it
  /// serves.
  StatusOr<Nanos> kill_and_restart();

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
  /// Waits for a short time, so that background work can continue.
  void pause() const;
  const std::string& node() const { return globals_.node; }

 private:
  explicit TierRig(TemporaryDirectory directory) : directory_(std::move(directory)) {}
  Status launch();
  StatusOr<proto::ObjectsOf> object(const std::string& name);

  TemporaryDirectory directory_;
  LocalNodeOptions options_;
  LocalNode node_;
  Globals globals_;
  std::optional<FileMover> mover_;
};
/// For example "dram, nvme".
std::string tiers_of(const proto::ExplainReply& said);
}  // namespace terrace
