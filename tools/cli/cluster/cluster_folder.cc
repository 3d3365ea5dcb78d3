#include "tools/cli/cluster/cluster_folder.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cerrno>
#include <cstdio>
#include <filesystem>
#include <sstream>

#include "base/chunk_key.h"
#include "base/system/handle.h"
#include "base/system/prng.h"
#include "base/system/text_file.h"
#include "base/text/quantity.h"
#include "client/session/access.h"
#include "tools/cli/clean_up.h"
#include "tools/cli/cluster/hosts.h"

namespace terrace {
namespace {
constexpr size_t kTenantNameBytesMax = 128;

std::string settings_line(const char* name, const std::vector<std::string>& words) {
  std::string line = name;
  for (const std::string& word : words) line += " " + word;
  return line + "\n";
}

std::string settings_of(const ClusterPlan& plan) {
  std::vector<std::string> tenants;
  tenants.reserve(plan.tenants.size());
  for (const auto& tenant : plan.tenants) tenants.push_back(tenant.first);
  return "# What `terrace cluster init` gives to the hosts that it adds.\n" +
         settings_line("controllers", {endpoint_list(plan.controllers)}) +
         settings_line("tenants", tenants) + settings_line("etcd", plan.etcd) +
         settings_line("names", plan.names) + settings_line("listen_host", {plan.listen_host}) +
         settings_line("dram_bytes", {std::to_string(plan.dram_bytes)}) +
         settings_line("nvme_bytes", {std::to_string(plan.nvme_bytes)}) +
         settings_line("in_place", {plan.in_place ? "true" : "false"});
}

Status apply_setting(const std::string& name, const std::vector<std::string>& words,
                     ClusterPlan* plan) {
  std::string all;
  for (const std::string& word : words) all += word;
  if (name == "controllers") {
    TERRACE_ASSIGN_OR_RETURN(plan->controllers, parse_hosts(words, kUsualControllerPort));
  } else if (name == "tenants") {
    for (const std::string& tenant : words) plan->tenants.emplace_back(tenant, "");
  } else if (name == "etcd") {
    plan->etcd = words;
  } else if (name == "names") {
    TERRACE_ASSIGN_OR_RETURN(const auto names, parse_hosts(words, kDefaultControlPort));
    for (const HostPort& each : names) plan->names.push_back(each.host);
  } else if (name == "listen_host") {
    plan->listen_host = all;
  } else if (name == "dram_bytes") {
    TERRACE_ASSIGN_OR_RETURN(plan->dram_bytes, parse_size(all));
  } else if (name == "nvme_bytes") {
    TERRACE_ASSIGN_OR_RETURN(plan->nvme_bytes, parse_size(all));
  } else if (name == "in_place") {
    plan->in_place = all == "true";
  } else {
    return error(StatusCode::kInvalidArgument, "there is no setting \"" + name + "\"");
  }
  return ok_status();
}

StatusOr<ClusterPlan> read_cluster_files(const std::string& folder) {
  const auto text_of = [&folder](const char* name) {
    return read_text_file(folder + "/" + name, kClusterFileBytesMax);
  };
  const std::string settings_path = folder + "/" + kSettingsFile;
  ClusterPlan plan;
  plan.folder = folder;
  TERRACE_ASSIGN_OR_RETURN(const std::string settings, text_of(kSettingsFile));
  std::istringstream lines(with_line_feeds(settings));
  for (std::string line; std::getline(lines, line);) {
    const std::vector<std::string> words = words_of_lists({line.substr(0, line.find('#'))});
    if (words.empty()) continue;
    const Status applied = apply_setting(words[0], {words.begin() + 1, words.end()}, &plan);
    if (!applied.ok()) return error(applied.code(), settings_path + ": " + applied.message());
  }
  if (plan.controllers.empty() || plan.tenants.empty()) {
    return error(StatusCode::kInvalidArgument, settings_path + ": lacks controllers or tenants");
  }
  TERRACE_ASSIGN_OR_RETURN(plan.authority.certificate, text_of("ca.pem"));
  TERRACE_ASSIGN_OR_RETURN(plan.authority.key, text_of("ca.key"));
  TERRACE_ASSIGN_OR_RETURN(plan.admin_token, read_token(folder + "/admin.token"));
  TERRACE_ASSIGN_OR_RETURN(plan.controller_token, read_token(folder + "/controller.token"));
  for (size_t i = 0, tenants = plan.tenants.size(); i < tenants; ++i) {
    const std::string tenant = plan.tenants[i].first;
    const std::string path = folder + "/engines/" + tenant + ".token";
    if (::access(path.c_str(), F_OK) != 0 && ::access((path + kRevokedToken).c_str(), F_OK) == 0)
      continue;
    TERRACE_ASSIGN_OR_RETURN(plan.tenants[i].second, read_token(path));
    const StatusOr<std::string> old = read_token(path + kOldToken);
    if (old.ok()) plan.tenants.emplace_back(tenant, *old);
  }
  const StatusOr<std::string> etcd_ca = text_of("etcd-ca.pem");
  if (!etcd_ca.ok() && etcd_ca.status().code() != StatusCode::kNotFound) return etcd_ca.status();
  if (etcd_ca.ok()) plan.etcd_ca = *etcd_ca;
  return plan;
}

/// Adds the file and the folders that it makes to `made`.
Status write_new_file(const std::string& path, const PlannedFile& planned,
                      std::vector<std::string>* made) {
  const auto note = [made](const std::string& name) {
    // What lies in a new folder goes with it.
    if (!made->empty() && name.starts_with(made->back() + "/")) return;
    made->push_back(name);
    remove_at_end(name);
  };
  for (size_t end = path.find('/', 1); end != std::string::npos; end = path.find('/', end + 1)) {
    const std::string above = path.substr(0, end);
    if (::access(above.c_str(), F_OK) == 0) continue;
    if (::mkdir(above.c_str(), 0700) != 0) return errno_status(errno, "make " + above);
    note(above);
  }
  const Fd file(::open(path.c_str(), O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, planned.mode));
  if (!file) return errno_status(errno, "make " + path);
  note(path);
  for (std::string_view rest = planned.text; !rest.empty();) {
    const ssize_t written = ::write(file.get(), rest.data(), rest.size());
    if (written < 0) return errno_status(errno, "write " + path);
    rest.remove_prefix(static_cast<size_t>(written));
  }
  return ok_status();
}
}  // namespace

std::string new_token() {
  ChunkKey random;
  secure_random(random.digest);
  return random.hex();
}

Status check_tenant_name(const std::string& tenant) {
  constexpr const char* kAllowed =
      "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-@";
  if (!tenant.empty() && tenant.size() <= kTenantNameBytesMax &&
      tenant.find_first_not_of(kAllowed) == std::string::npos) {
    return ok_status();
  }
  return error(StatusCode::kInvalidArgument,
               "tenant \"" + tenant +
                   "\": use up to 128 letters, digits and . _ - @, or add its [[token]] to "
                   "node.toml yourself");
}

StatusOr<bool> holds_cluster(const std::string& folder) {
  std::error_code problem;
  if (!std::filesystem::exists(folder, problem)) return false;
  if (std::filesystem::exists(folder + "/" + kSettingsFile, problem)) return true;
  if (std::filesystem::is_directory(folder, problem) &&
      std::filesystem::is_empty(folder, problem)) {
    return false;
  }
  return error(StatusCode::kInvalidArgument,
               folder +
                   " is neither an empty folder nor that of a cluster: choose another with "
                   "--directory");
}

StatusOr<std::vector<PlannedFile>> found_cluster(ClusterPlan* plan) {
  TERRACE_ASSIGN_OR_RETURN(plan->authority, make_authority());
  plan->admin_token = new_token();
  plan->controller_token = new_token();
  std::vector<PlannedFile> files = {{kSettingsFile, settings_of(*plan)},
                                    {"ca.pem", plan->authority.certificate, 0644},
                                    {"ca.key", plan->authority.key},
                                    {"admin.token", plan->admin_token + "\n"},
                                    {"controller.token", plan->controller_token + "\n"}};
  for (auto& [tenant, token] : plan->tenants) {
    token = new_token();
    files.push_back({"engines/" + tenant + ".token", token + "\n"});
  }
  if (!plan->etcd_ca.empty()) files.push_back({"etcd-ca.pem", plan->etcd_ca, 0644});
  return files;
}

StatusOr<ClusterPlan> read_cluster(const std::string& folder) {
  StatusOr<ClusterPlan> plan = read_cluster_files(folder);
  if (!plan.ok()) return error(StatusCode::kInvalidArgument, plan.status().message());
  return plan;
}

Status write_new_files(const std::string& folder, const std::vector<PlannedFile>& files) {
  std::vector<std::string> made;
  Status written;
  for (size_t i = 0; i < files.size() && written.ok(); ++i) {
    written = write_new_file(folder + "/" + files[i].path, files[i], &made);
  }
  for (const std::string& path : made) {
    if (written.ok()) {
      keep_at_end(path);
    } else {
      remove_now(path);
    }
  }
  return written;
}

Status replace_files(const std::string& folder, std::vector<PlannedFile> files) {
  const std::string draft = ".new-" + std::to_string(::getpid());
  for (PlannedFile& file : files) file.path += draft;
  TERRACE_RETURN_IF_ERROR(write_new_files(folder, files));
  for (const PlannedFile& file : files) {
    const std::string path = folder + "/" + file.path;
    if (std::rename(path.c_str(), path.substr(0, path.size() - draft.size()).c_str()) != 0) {
      return errno_status(errno, "rename " + path);
    }
  }
  return ok_status();
}
}  // namespace terrace
