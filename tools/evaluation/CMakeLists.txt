add_subdirectory(sim)
add_subdirectory(reference_engine)

# What the demos and the benchmarks share.
terrace_library(rigs
  COLD_SOURCES scratch_node.cc temporary_directory.cc bench/math.cc bench/session.cc
  DEPS terrace::cli_program terrace::storage
  PRIVATE_DEPS nlohmann_json::nlohmann_json)

# The ceilings, and the other parts that do not use the client.
terrace_library(evaluation_parts
  SOURCES bench/memcpy.cc bench/redis.cc bench/socket.cc bench/tls.cc
  COLD_SOURCES plot.cc bench/fio.cc bench/perftest.cc bench/report.cc replay/geometry_option.cc
          replay/schedule.cc
  DEPS terrace::rigs terrace::trace nlohmann_json::nlohmann_json PkgConfig::hiredis OpenSSL::SSL)
terrace_test(latencies_test DEPS terrace::base LABELS one_thread)
terrace_test(bench/bench_test DEPS terrace::evaluation_parts)
terrace_test(bench/plan/plan_figures_test SOURCES bench/plan/plan_figures.cc
             DEPS terrace::evaluation_parts terrace::client)
terrace_test(replay/replay_options_test DEPS terrace::evaluation_parts LABELS one_thread)

# Apart from the others, because the headers of the store and of the client share names.
terrace_library(filled_store SOURCES bench/filled_store.cc DEPS terrace::cli_parts terrace::storage)
terrace_library(chat_engine SOURCES demo/chat_engine.cc DEPS terrace::client)

terrace_library(demos
  COLD_SOURCES demo/answers.cc demo/demo.cc demo/documents.cc demo/engine_demo.cc demo/engine_rig.cc
          demo/cluster_demo.cc demo/local_cluster.cc demo/slow_link.cc demo/tier_calls.cc demo/tier_demo.cc
          prefill/prefill_rig.cc
  DEPS terrace::chat_engine terrace::reference_engine terrace::rigs)
terrace_binary(terrace-demo COLD_SOURCES demo_main.cc DEPS terrace::demos)

terrace_binary(terrace-evaluation
  COLD_SOURCES bench/command.cc bench/fetch.cc bench/index.cc bench/layers.cc bench/lookup.cc
          bench/pressure.cc bench/promotion.cc bench/put.cc bench/restart.cc bench/rig.cc
          bench/scale.cc bench/small_objects.cc bench/view.cc
          bench/host/engine_rank.cc bench/host/host.cc bench/host/host_path.cc bench/host/thread_costs.cc
          bench/plan/plan.cc bench/plan/plan_figures.cc bench/plan/plan_sweep.cc
          bench/small/latency.cc bench/small/small.cc bench/small/object_batches.cc
          main.cc
          replay/advise.cc replay/advise_host.cc
          replay/content_worker.cc replay/replay.cc replay/replay_driver.cc
          replay/replay_report.cc replay/sim.cc replay/sim_capacity.cc replay/sim_cluster.cc replay/sim_generate.cc
          replay/trace_option.cc
  DEPS terrace::demos terrace::evaluation_parts terrace::filled_store terrace::tier_sim)
