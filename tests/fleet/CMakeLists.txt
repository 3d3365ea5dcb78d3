# Tests that start real controllers, and etcd where it is installed (tools/setup --etcd).
set(TERRACE_TEST_KIND system)
add_library(terrace_controller_processes STATIC EXCLUDE_FROM_ALL server_process.cc)
target_link_libraries(terrace_controller_processes PUBLIC terrace_e2e terrace::node
                      PRIVATE terrace_warnings $<TARGET_NAME_IF_EXISTS:GTest::gtest>)
terrace_compile_together(terrace_controller_processes)
terrace_unoptimized(terrace_controller_processes)
add_dependencies(terrace_controller_processes terrace-controller)
terrace_test(etcd_test DEPS terrace_controller_processes terrace::controller
             LABELS uninstrumented extended)
terrace_test(fleet_learning_test DEPS terrace_controller_processes LABELS uninstrumented)
terrace_test(members_test DEPS terrace_controller_processes terrace::controller
             LABELS uninstrumented)
# A measurement; docs/operate/controller.md has its command.
add_executable(controller_load EXCLUDE_FROM_ALL controller_load.cc)
target_link_libraries(controller_load PRIVATE terrace_controller_processes terrace::controller
                      terrace_warnings)
terrace_python_test(controller_store_test LABELS extended)
