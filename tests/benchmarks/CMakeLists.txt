# What one call costs, measured against its limit. `tools/test extended` runs each of them alone,
# and tools/bench-all prints their figures.
terrace_test(learning_bench ALONE UNSANITIZED DEPS terrace::storage_policy LABELS extended timed)
terrace_test(planning_bench ALONE UNSANITIZED DEPS terrace::client LABELS extended timed)
terrace_test(refusal_bench ALONE UNSANITIZED DEPS terrace::fake_node LABELS extended timed)
