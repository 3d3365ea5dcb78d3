#include "server/node/learning/open_controller_link.h"

#include <utility>

#include "server/node/config/node_identity.h"
#include "server/node/learning/remote_controller.h"
#include "server/service/option.h"

namespace terrace {

StatusOr<std::unique_ptr<ControllerLink>> open_controller_link(const NodeConfig& config, Loop* loop,
                                                               ChunkStore* store) {
  std::unique_ptr<FleetController> controller;
  std::string name = config.node_id;
  if (!config.controller.empty() || !config.join.empty()) {
    controller = std::make_unique<RemoteController>(config, config.controller.empty()
                                                                ? joined_controllers(config)
                                                                : split_list(config.controller));
    if (config.join.empty()) name = unique_node_name(config);
  } else if (config.dev) {
    TERRACE_ASSIGN_OR_RETURN(controller, make_local_controller(config));
  } else {
    return std::unique_ptr<ControllerLink>();
  }
  NodeLearner learner;
  learner.learned = [store] { return store->learned_parameters(); };
  learner.adopt = [store](const LearnedParameters& all) { return store->adopt_parameters(all); };
  learner.lead = [store] { return store->learned_lead(); };
  learner.set_fleet_lead = [store](double lead) { store->set_fleet_lead(lead); };
  return std::make_unique<ControllerLink>(
      ControllerLink::Options{name, config.controller_period, config.store.data_directory},
      std::move(controller), std::move(learner), loop);
}
}  // namespace terrace
