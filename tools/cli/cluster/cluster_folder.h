// The folder in which `terrace cluster init` keeps a cluster's CA, tokens and settings, so that it
// can add hosts later. Blocking; single-threaded.
#pragma once
#include <string>
#include <vector>

#include "base/status.h"
#include "tools/cli/cluster/host_files.h"

namespace terrace {

inline constexpr const char* kSettingsFile = "settings";
inline constexpr size_t kClusterFileBytesMax = size_t{4} << 20;
// After the name of a token's file.
inline constexpr const char* kOldToken = ".old";  // that stays valid during a rotation
inline constexpr const char* kRevokedToken = ".revoked";

std::string new_token();
/// Tenants' names become the names of files. kInvalidArgument says what they may contain.
Status check_tenant_name(const std::string& tenant);

/// Whether the folder has a cluster. kInvalidArgument: it has other files, or is no folder.
StatusOr<bool> holds_cluster(const std::string& folder);
/// Gives `plan` a new CA and new tokens. Returns the files from which read_cluster() restores it.
StatusOr<std::vector<PlannedFile>> found_cluster(ClusterPlan* plan);
/// kInvalidArgument names a file that is missing or wrong.
StatusOr<ClusterPlan> read_cluster(const std::string& folder);
/// Writes all files or none, in folders that only their owner can enter. It replaces no file.
Status write_new_files(const std::string& folder, const std::vector<PlannedFile>& files);
/// The same for files that may exist. It writes them all before it replaces the first one.
Status replace_files(const std::string& folder, std::vector<PlannedFile> files);
}  // namespace terrace
