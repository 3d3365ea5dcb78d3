# What one call costs, measured against its limit. `tools/test extended` runs each of them alone,
# and tools/bench-all prints their figures.
terrace_test(learning_bench ALONE UNSANITIZED DEPS terrace::storage_policy LABELS extended timed)
terrace_test(planning_bench ALONE UNSANITIZED DEPS terrace::client LABELS extended timed)
terrace_test(refusal_bench ALONE UNSANITIZED DEPS terrace::fake_node LABELS extended timed)

# What python/benchmarks/fleet_serving.py preloads. It defines functions that glibc would fortify.
add_library(fleet_simulation SHARED EXCLUDE_FROM_ALL simulated_hosts.cc rate_estimator.cc
            ../../client/plan/prefill_time.cc ../../client/plan/rates.cc)
set_target_properties(fleet_simulation PROPERTIES CXX_VISIBILITY_PRESET hidden
                      VISIBILITY_INLINES_HIDDEN ON LIBRARY_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR})
target_include_directories(fleet_simulation PRIVATE ${PROJECT_SOURCE_DIR})
target_compile_options(fleet_simulation PRIVATE -U_FORTIFY_SOURCE)
target_link_libraries(fleet_simulation PRIVATE terrace_warnings ${CMAKE_DL_LIBS})
