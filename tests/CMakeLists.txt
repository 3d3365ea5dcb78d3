if(unsanitized IN_LIST TERRACE_TESTS)  # no build changes their result, so one runs them
  add_test(NAME tidy COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/tidy.py
           ${PROJECT_SOURCE_DIR})
  add_test(NAME tidy_test COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/tidy_test.py)
  add_test(NAME crc32c_on_arm COMMAND Python3::Interpreter
           ${CMAKE_CURRENT_SOURCE_DIR}/crc32c_on_arm.py ${PROJECT_SOURCE_DIR})
  set_tests_properties(crc32c_on_arm PROPERTIES SKIP_RETURN_CODE 77 TIMEOUT 600)
endif()
terrace_python_test(checks_test UNSANITIZED)
foreach(part sim store contract crash fuzz rdma e2e monitoring s3 fleet cluster partitions vectors)
  add_subdirectory(${part})
endforeach()
if(TERRACE_HAS_CUDA)
  add_subdirectory(gpu)
endif()
