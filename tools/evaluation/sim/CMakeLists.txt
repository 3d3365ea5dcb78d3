terrace_library(tier_sim
  SOURCES cache_sim.cc cache_trace.cc cluster_model.cc cluster_sim.cc engine_memory.cc
          hashed_cluster.cc node_policy_cache.cc searched_cluster.cc simulated_node.cc
          tier_advice.cc tier_sim.cc
  DEPS terrace::cache_policies terrace::cluster terrace::storage_policy terrace::trace)
terrace_test(cache_sim_test OPTIMIZED DEPS terrace::tier_sim LABELS one_thread)
terrace_test(cache_sim_threads_test OPTIMIZED DEPS terrace::tier_sim)
terrace_test(cluster_sim_test UNSANITIZED DEPS terrace::tier_sim LABELS extended)
terrace_test(hit_rates_test UNSANITIZED DEPS terrace::tier_sim LABELS extended)
terrace_test(tier_sim_test OPTIMIZED DEPS terrace::tier_sim LABELS one_thread)
terrace_test(engine_memory_test OPTIMIZED DEPS terrace::tier_sim LABELS one_thread)
terrace_test(tier_advice_test OPTIMIZED DEPS terrace::tier_sim)
if(TERRACE_SANITIZE)  # shorter traces
  target_compile_definitions(sim_optimized_tests PRIVATE TERRACE_SANITIZED)
endif()
