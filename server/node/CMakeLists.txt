terrace_library(node
  SOURCES slab_exporter.cc accounting/account_table.cc accounting/client_account.cc
          accounting/looked_up_keys.cc cluster/prompt_advisor.cc cluster/link_reports.cc
          events/event_logs.cc events/node_events.cc learning/hit_history.cc
          learning/new_block_counter.cc learning/prompt_observer.cc learning/prompt_queue.cc
          learning/prompt_used.cc learning/request_log.cc learning/access_log.cc learning/tag_table.cc
          requests/delivery_iterator.cc requests/describe_op.cc requests/erase_op.cc
          requests/fetch_op.cc requests/prefetch_op.cc requests/layer_sender.cc requests/lease_table.cc
          requests/list_op.cc requests/lookup.cc requests/namespace_table.cc requests/object_opener.cc
          requests/pacer.cc requests/put_op.cc requests/router.cc requests/index_scan_queue.cc
          requests/session.cc requests/single_flight_op.cc requests/view_op.cc
          views/device_loan_table.cc views/view_board.cc views/view_table.cc
  COLD_SOURCES node.cc cluster/checked_file.cc cluster/heartbeat_link.cc cluster/node_purges.cc
          access/revocations.cc cluster/node_tenants.cc control/node_problems.cc
          cluster/reported_faults.cc
          config/config.cc config/config_check.cc config/config_option.cc config/node_devices.cc
          config/node_identity.cc config/open_accelerator.cc config/open_index_service.cc
          config/open_shared_medium.cc control/call_service.cc control/control_service.cc
          control/purge_service.cc control/record_service.cc control/status_counters.cc
          control/tier_service.cc control/tier_status_report.cc control/event_service.cc
          control/namespace_retirer.cc namespaces/retirement_plan.cc
          control/status_activity.cc learning/controller_link.cc learning/local_controller.cc
          learning/open_controller_link.cc learning/remote_controller.cc metrics/accounting_metrics.cc
          metrics/learning_metrics.cc metrics/metrics.cc metrics/nvme_metrics.cc
          metrics/removal_metrics.cc metrics/storage_metrics.cc warm_restart/fd_packet.cc
          warm_restart/keeper_client.cc warm_restart/keeper_process.cc warm_restart/keeper_protocol.cc
          warm_restart/systemd_store.cc warm_restart/warm_recovery.cc
  DEPS terrace::base terrace::proto terrace::transport terrace::storage terrace::service
       terrace::controller terrace::index_service)
terrace_binary(terraced COLD_SOURCES main.cc DEPS terrace::node)
terrace_test(shutdown_step_test DEPS terrace::node)
terrace_test(accounting/accounting_test DEPS terrace::node)
terrace_test(cluster/reported_faults_test DEPS terrace::node)
terrace_test(events/event_logs_test DEPS terrace::node)
terrace_test(events/node_events_test DEPS terrace::node terrace::sim LABELS uninstrumented)
terrace_test(warm_restart/keeper_test DEPS terrace::node)
terrace_test(requests/namespace_table_test DEPS terrace::node LABELS uninstrumented)
terrace_test(namespaces/retirement_plan_test DEPS terrace::node)
terrace_test(learning/access_log_test DEPS terrace::node)
terrace_test(learning/hit_history_test OPTIMIZED DEPS terrace::node)
terrace_test(learning/controller_link_test DEPS terrace::node LABELS uninstrumented)
terrace_test(learning/prompt_queue_test DEPS terrace::node)
terrace_test(learning/prompt_used_test DEPS terrace::node)
terrace_test(requests/delivery_iterator_test DEPS terrace::node)
terrace_test(requests/pacer_test DEPS terrace::node)
terrace_test(config/node_config_test DEPS terrace::node)
terrace_test(config/node_identity_test DEPS terrace::node)
terrace_test(requests/index_scan_queue_test DEPS terrace::node LABELS uninstrumented)
