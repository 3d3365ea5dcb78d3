terrace_library(controller
  COLD_SOURCES controller.cc controller_config.cc controller_metrics.cc node_tokens.cc
          exchange/controller_service.cc exchange/node_table.cc exchange/parameter_exchange.cc
          members/heartbeat_message.cc members/member_registry.cc members/stored_members.cc
          parameters/fleet_parameters.cc parameters/influence_limit.cc parameters/parameter_changes.cc
          parameters/parameter_message.cc stores/directory_store.cc stores/election.cc
          stores/etcd_client.cc stores/etcd_config.cc stores/etcd_store.cc
  DEPS terrace::base terrace::service terrace::storage_policy terrace::controller_messages
       terrace::proto
  PRIVATE_DEPS tomlplusplus::tomlplusplus)
terrace_binary(terrace-controller COLD_SOURCES main.cc DEPS terrace::controller)
terrace_test(stores/election_test DEPS terrace::controller)
terrace_test(stores/etcd_config_test DEPS terrace::controller)
terrace_test(parameters/fleet_parameters_test DEPS terrace::controller)
terrace_test(exchange/fleet_lead_test DEPS terrace::controller)
