if(unsanitized IN_LIST TERRACE_TESTS)  # no build changes their result, so one runs them
  add_test(NAME tidy COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/tidy.py
           ${PROJECT_SOURCE_DIR})
  add_test(NAME tidy_test COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/tidy_test.py)
  add_test(NAME crc32c_on_arm COMMAND Python3::Interpreter
           ${CMAKE_CURRENT_SOURCE_DIR}/crc32c_on_arm.py ${PROJECT_SOURCE_DIR})
  set_tests_properties(crc32c_on_arm PROPERTIES SKIP_RETURN_CODE 77 TIMEOUT 600 LABELS extended)
endif()
terrace_python_test(checks_test UNSANITIZED LABELS extended)
terrace_python_test(ordering/ordering_test UNSANITIZED LABELS extended)
terrace_python_test(ci_test UNSANITIZED LABELS thorough)
foreach(tests quick_tests extended_tests system_part)
  add_dependencies(${tests} terraced terrace terrace-evaluation terrace-controller terrace-index)
endforeach()
if(python IN_LIST TERRACE_TESTS)
  add_dependencies(quick_tests terrace_shared)
  add_dependencies(extended_tests terrace_shared)
  include(python_client.cmake)
endif()
foreach(part sim store contract crash fuzz rdma e2e monitoring s3 fleet cluster partitions vectors
             benchmarks)
  add_subdirectory(${part})
endforeach()
if(NOT TERRACE_SANITIZE)
  add_subdirectory(arm64)
endif()
add_custom_target(test_drivers)  # that tests in Python load
if(TERRACE_NVCC)  # without it the library has no kernels
  add_subdirectory(cuda)
  add_dependencies(test_drivers cuda_stand_in)
endif()
if(TERRACE_HAS_CUDA)
  add_subdirectory(gpu)
endif()
