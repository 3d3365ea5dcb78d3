# Dashboards, rules and a real Prometheus. They test queries, not C++.
terrace_python_test(dashboards_test UNSANITIZED LABELS extended)
terrace_python_test(prometheus_test UNSANITIZED LABELS extended)
