# The parts that need neither a client nor a running node.
terrace_library(cli_parts
  SOURCES objects/content.cc
  COLD_SOURCES child_process.cc clean_up.cc json.cc local_node.cc output.cc stop_signal.cc
  DEPS terrace::base
  PRIVATE_DEPS nlohmann_json::nlohmann_json)
# Those of them that only `terrace` has. A router's requests wait for the two of fleet/.
terrace_library(admin_parts
  SOURCES cluster/token_tables.cc fleet/locate_query.cc fleet/vllm_hashes.cc
          objects/purge_names.cc try/json_fields.cc
  DEPS terrace::cli_parts
  PRIVATE_DEPS nlohmann_json::nlohmann_json)
terrace_test(cli_units_test DEPS terrace::admin_parts LABELS one_thread)

# What `terrace` and `terrace-evaluation` share: global options, parsing, the connection to nodes.
terrace_library(cli_program
  COLD_SOURCES command.cc connection.cc global_options.cc help_text.cc node_round.cc options.cc
               objects/files.cc
  DEPS terrace::cli_parts terrace::client terrace::controller_messages terrace::proto
  PRIVATE_DEPS CLI11::CLI11 terrace::library_logs)

# For `terrace doctor`, and for the tests of the CUDA code.
terrace_library(hardware_checks
  COLD_SOURCES hardware/gpu_rig.cc hardware/hardware.cc hardware/kernel_checks.cc
          hardware/path_checks.cc hardware/product_check.cc
  DEPS terrace::cli_parts terrace::client terrace::document_kernels terrace::probe)

if(libcurl_FOUND)
  set(web_client try/web_client.cc)
else()
  set(web_client try/web_client_absent.cc)
endif()
terrace_binary(terrace
  COLD_SOURCES main.cc
          cluster/certificates.cc cluster/cluster.cc cluster/cluster_folder.cc
          cluster/controller_calls.cc cluster/drain.cc
          cluster/host_files.cc cluster/hosts.cc cluster/init.cc cluster/publish_all.cc
          cluster/status.cc cluster/tenant.cc cluster/tenant_question.cc cluster/token.cc
          fleet/activity.cc fleet/events.cc fleet/http_server.cc fleet/locate.cc fleet/locator.cc
          fleet/top.cc
          node/controller.cc node/doctor.cc node/fsck.cc node/machine_checks.cc node/node.cc node/tier.cc
          node/rdma_checks.cc node/ready.cc node/tier_actions.cc node/tier_resize.cc node/tier_trim.cc
          objects/clear.cc objects/explain.cc objects/get.cc objects/ls.cc objects/models.cc objects/pin_move.cc
          objects/purge.cc objects/purge_list.cc objects/purge_run.cc
          objects/put.cc objects/rm.cc objects/stat.cc objects/tier_objects.cc
          trace/convert.cc trace/record.cc trace/stats.cc trace/trace.cc
          try/engine_server.cc try/finding.cc try/trial.cc try/try.cc ${web_client}
  DEPS terrace::admin_parts terrace::cli_program terrace::hardware_checks terrace::storage
       terrace::trace OpenSSL::Crypto PkgConfig::libmicrohttpd
       $<TARGET_NAME_IF_EXISTS:PkgConfig::libcurl>)
