# Real nodes, controllers and etcd in network namespaces. Python loads the library of the build, so
# the build must have no sanitizer.
terrace_python_test(partitions_test UNSANITIZED LABELS extended timed)
terrace_python_test(fleet_test UNSANITIZED LABELS extended timed)
