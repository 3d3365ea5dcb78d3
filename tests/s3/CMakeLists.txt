# Tests against a real S3 server on loopback, which a fixture starts and stops. Without the server
# (tools/setup --s3) they are skipped. They do not run under the thread sanitizer, because Debian's
# libcurl is not instrumented for it.
if(NOT TERRACE_HAS_S3 OR NOT s3 IN_LIST TERRACE_TESTS)
  return()
endif()
set(server ${CMAKE_CURRENT_SOURCE_DIR}/s3-server)
set(where ${CMAKE_CURRENT_BINARY_DIR}/server)
add_test(NAME s3_server_starts COMMAND Python3::Interpreter ${server} start ${where})
add_test(NAME s3_server_stops COMMAND Python3::Interpreter ${server} stop ${where})
set_tests_properties(s3_server_starts PROPERTIES FIXTURES_SETUP s3_server SKIP_RETURN_CODE 77 TIMEOUT 240)
set_tests_properties(s3_server_stops PROPERTIES FIXTURES_CLEANUP s3_server)
set_tests_properties(s3_server_starts s3_server_stops PROPERTIES LABELS system_part)

add_compile_definitions(TERRACE_S3_SERVER="${where}")
function(terrace_s3_test name)
  terrace_test(${name} ${ARGN})
  foreach(entry ${name} ${name}.timed)
    if(TEST ${entry})
      set_tests_properties(${entry} PROPERTIES FIXTURES_REQUIRED s3_server)
    endif()
  endforeach()
endfunction()

terrace_s3_test(s3_contract_test SOURCES ../contract/shared_medium_contract.cc
                DEPS terrace::storage_media)
terrace_s3_test(s3_faults_test SOURCES fault_proxy.cc DEPS terrace::storage_media)
terrace_s3_test(s3_lease_test SOURCES fault_proxy.cc DEPS terrace::storage_media)
terrace_s3_test(s3_nodes_test SOURCES fault_proxy.cc DEPS terrace_e2e terrace::storage_media)
terrace_s3_test(s3_outage_test SOURCES fault_proxy.cc DEPS terrace_e2e terrace::storage_media)
terrace_s3_test(s3_purge_test SOURCES fault_proxy.cc DEPS terrace::storage_media)
terrace_s3_test(s3_verify_test DEPS terrace::storage_media)

# The contract and the nodes on a second implementation of S3 (tools/dev/seaweedfs).
set(where ${CMAKE_CURRENT_BINARY_DIR}/seaweedfs)
add_test(NAME seaweedfs_starts COMMAND Python3::Interpreter ${server} start ${where} seaweedfs)
add_test(NAME seaweedfs_stops COMMAND Python3::Interpreter ${server} stop ${where})
add_test(NAME seaweedfs_test COMMAND s3_tests --gtest_brief=1
         --gtest_filter=*/SharedMediumContract.*:S3Nodes.*:S3Verify.*-*.timed_*:*_is_refused_at_start
         --gtest_output=xml:${TERRACE_REPORTS}/seaweedfs_test.xml)
set_tests_properties(seaweedfs_starts PROPERTIES FIXTURES_SETUP seaweedfs SKIP_RETURN_CODE 77 TIMEOUT 240)
set_tests_properties(seaweedfs_stops PROPERTIES FIXTURES_CLEANUP seaweedfs)
set_tests_properties(seaweedfs_test PROPERTIES FIXTURES_REQUIRED seaweedfs TIMEOUT 600
                     ENVIRONMENT TERRACE_S3_SERVER=${where})
set_tests_properties(seaweedfs_starts seaweedfs_stops seaweedfs_test PROPERTIES LABELS system_part)
