#include "server/node/config/open_index_service.h"

#include <utility>

#include "base/system/log.h"

namespace terrace {

std::unique_ptr<IndexService> open_index_service(const NodeConfig& config,
                                                 const ServerCredentials* credentials,
                                                 const Clock* clock) {
  if (!config.dev || !config.index.empty()) return nullptr;
  IndexStoreOptions options;
  const std::string& data_directory = config.store.data_directory;
  if (!data_directory.empty()) options.directory = data_directory + "/vectors";
  auto opened = IndexService::open(std::move(options), credentials, clock);
  if (opened.ok()) {
    (*opened)->limit_ages(config.tenants);
    return *std::move(opened);
  }
  log_warning("event=index_service_failed error=\"{}\" effect=\"the node has none\"",
              opened.status());
  return nullptr;
}
}  // namespace terrace
