terrace_library(tier_sim
  SOURCES cache_sim.cc cache_trace.cc engine_memory.cc node_policy_cache.cc tier_advice.cc
          tier_sim.cc
  DEPS terrace::cache_policies terrace::storage_policy terrace::trace)
terrace_test(cache_sim_test OPTIMIZED DEPS terrace::tier_sim LABELS one_thread)
terrace_test(cache_sim_threads_test OPTIMIZED DEPS terrace::tier_sim)
terrace_test(hit_rates_test UNSANITIZED DEPS terrace::tier_sim)
terrace_test(tier_sim_test OPTIMIZED DEPS terrace::tier_sim LABELS one_thread)
terrace_test(engine_memory_test OPTIMIZED DEPS terrace::tier_sim LABELS one_thread)
terrace_test(tier_advice_test OPTIMIZED DEPS terrace::tier_sim)
if(TERRACE_SANITIZE)  # shorter traces
  target_compile_definitions(sim_optimized_tests PRIVATE TERRACE_SANITIZED)
endif()
