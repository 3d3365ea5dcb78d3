#include "tools/evaluation/scratch_node.h"

#include <sys/stat.h>

#include <cerrno>

namespace terrace {

Status ScratchNode::make_directory(const std::string& purpose, const std::string& parent) {
  TERRACE_ASSIGN_OR_RETURN(TemporaryDirectory made, TemporaryDirectory::create(purpose, parent));
  directory_ = std::make_unique<TemporaryDirectory>(std::move(made));
  return ok_status();
}

StatusOr<std::string> ScratchNode::make_shared_directory() const {
  std::string path = directory() + "/shared";
  if (::mkdir(path.c_str(), 0700) != 0) return errno_status(errno, "make " + path);
  return path;
}

Status ScratchNode::start() {
  options_.log_file = directory() + "/node.log";
  if (options_.nvme_bytes > 0) options_.data_directory = directory() + "/data";
  node_.kill();
  TERRACE_ASSIGN_OR_RETURN(node_, LocalNode::start(options_));
  return ok_status();
}

void ScratchNode::keep_port() {
  options_.flags.insert(options_.flags.end(),
                        {"--control-port", std::to_string(node_.control_port())});
}

StoreConfig ScratchNode::files() const {
  StoreConfig config;
  config.data_directory = options_.data_directory;
  return config;
}
}  // namespace terrace
