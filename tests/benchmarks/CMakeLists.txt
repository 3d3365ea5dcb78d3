# What one call costs, measured against its limit. `tools/test extended` runs each of them alone.
terrace_test(learning_bench UNSANITIZED DEPS terrace::storage_policy LABELS extended timed)
terrace_test(planning_bench UNSANITIZED DEPS terrace::client LABELS extended timed)
terrace_test(refusal_bench UNSANITIZED DEPS terrace::fake_node LABELS extended timed)
