# Policies that only the simulator runs.
terrace_library(cache_policies
  SOURCES baselines/arc.cc baselines/baselines.cc baselines/belady.cc
          baselines/block_policy.cc baselines/cache_craft.cc
          baselines/fifo.cc baselines/gdsf.cc baselines/impress.cc
          baselines/leaf_lru.cc baselines/leaf_policy.cc
          baselines/lfu_ageing.cc baselines/lru.cc baselines/pgdsf.cc
          baselines/s3_fifo.cc baselines/scored_policy.cc baselines/sieve.cc
          baselines/two_queue.cc baselines/w_tinylfu.cc
          baselines/workload_aware.cc
  DEPS terrace::base)
terrace_library(tier_sim
  SOURCES cache_sim.cc cache_trace.cc cluster_model.cc cluster_sim.cc engine_memory.cc
          hashed_cluster.cc host_caches.cc host_sim.cc node_policy_cache.cc searched_cluster.cc
          simulated_node.cc tier_advice.cc tier_sim.cc user_sessions.cc
  DEPS terrace::cache_policies terrace::cluster terrace::storage_policy terrace::trace)
terrace_test(cache_sim_test OPTIMIZED DEPS terrace::tier_sim LABELS one_thread)
terrace_test(cache_sim_threads_test OPTIMIZED DEPS terrace::tier_sim)
terrace_test(published_policies_test OPTIMIZED DEPS terrace::cache_policies LABELS one_thread)
terrace_test(cluster_sim_test UNSANITIZED DEPS terrace::tier_sim LABELS extended)
terrace_test(layout_hits_test DEPS terrace::tier_sim LABELS slow)
terrace_test(hit_rates_test UNSANITIZED DEPS terrace::tier_sim LABELS extended)
terrace_test(document_hits_test UNSANITIZED DEPS terrace::tier_sim LABELS extended)
terrace_test(tier_sim_test OPTIMIZED DEPS terrace::tier_sim LABELS one_thread)
terrace_test(engine_memory_test OPTIMIZED DEPS terrace::tier_sim LABELS one_thread)
terrace_test(host_sim_test OPTIMIZED DEPS terrace::tier_sim LABELS one_thread)
terrace_test(tier_advice_test OPTIMIZED DEPS terrace::tier_sim)
if(TERRACE_SANITIZE)  # shorter traces
  target_compile_definitions(sim_optimized_tests PRIVATE TERRACE_SANITIZED)
endif()
