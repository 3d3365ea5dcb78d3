# The tests of the Python client: one entry of ctest for each file, and one for the file's timed tests.
# tools/check-python --rest, tools/check-engines and tools/check-wheel run the files that this omits.
file(GLOB_RECURSE files RELATIVE ${PROJECT_SOURCE_DIR} CONFIGURE_DEPENDS
     ${PROJECT_SOURCE_DIR}/python/tests/test_*.py)
list(FILTER files EXCLUDE REGEX
     "/test_(vllm|lmcache|sglang|transformers|installed|adapters|semantic|retrieval)_")

function(terrace_pytest_entry entry file marks)
  add_test(NAME ${entry} WORKING_DIRECTORY ${PROJECT_SOURCE_DIR}
           COMMAND ${PROJECT_SOURCE_DIR}/tools/check-python --client -m ${marks} ${file}
                   --junitxml ${TERRACE_REPORTS}/${entry}.xml)
  set_tests_properties(${entry} PROPERTIES TIMEOUT 900 COST 10)
  terrace_label_test(${entry} ${ARGN})
endfunction()

foreach(file ${files})
  set(source ${PROJECT_SOURCE_DIR}/${file})
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${source})
  string(REGEX REPLACE "^python/tests/(.*)\\.py$" "python_\\1" entry ${file})
  string(REPLACE "/" "." entry ${entry})
  file(STRINGS ${source} tests REGEX "^ *(async )?def test_")
  file(STRINGS ${source} timed REGEX "^ *@pytest\\.mark\\.timed")
  list(LENGTH tests test_count)
  list(LENGTH timed timed_count)
  if(NOT test_count EQUAL timed_count)  # pytest fails if it selects no test
    set(labels thorough)
    if(file MATCHES "^python/tests/sdk/")
      set(labels "")
    endif()
    terrace_pytest_entry(${entry} ${file} "not timed" ${labels})
  endif()
  terrace_sources_match(has_timed "mark\\.timed" ${source})
  if(has_timed)
    terrace_pytest_entry(${entry}.timed ${file} timed timed)
  endif()
endforeach()
