# The tests of the Python client: one entry of ctest for each file, and one for the file's timed tests.
# A file is thorough if it has that mark, or lies outside python/tests/sdk.

function(terrace_pytest_entry entry file marks)
  add_test(NAME ${entry} WORKING_DIRECTORY ${PROJECT_SOURCE_DIR}
           COMMAND ${PROJECT_SOURCE_DIR}/tools/check-python --client -m ${marks} ${file}
                   --junitxml ${TERRACE_REPORTS}/${entry}.xml)
  set_tests_properties(${entry} PROPERTIES TIMEOUT 900 COST 3)
  terrace_label_test(${entry} ${ARGN})
endfunction()

function(terrace_pytest_file file)
  set(source ${PROJECT_SOURCE_DIR}/${file})
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${source})
  string(REGEX REPLACE "^python/tests/(.*)\\.py$" "python_\\1" entry ${file})
  string(REPLACE "/" "." entry ${entry})
  file(STRINGS ${source} test_lines REGEX "^ *(async )?def test_")
  file(STRINGS ${source} timed_lines REGEX "^ *@pytest\\.mark\\.timed")
  list(LENGTH test_lines test_count)
  list(LENGTH timed_lines timed_count)
  if(NOT test_count EQUAL timed_count)  # pytest fails if it selects no test
    terrace_sources_match(is_thorough "^pytestmark = .*mark\\.thorough" ${source})
    if(is_thorough OR NOT file MATCHES "^python/tests/sdk/")
      terrace_pytest_entry(${entry} ${file} "not timed" thorough)
    else()
      terrace_pytest_entry(${entry} ${file} "not timed")
    endif()
  endif()
  terrace_sources_match(has_timed "mark\\.timed" ${source})
  if(has_timed)
    terrace_pytest_entry(${entry}.timed ${file} timed timed)
  endif()
endfunction()

file(GLOB_RECURSE pytest_files RELATIVE ${PROJECT_SOURCE_DIR} CONFIGURE_DEPENDS
     ${PROJECT_SOURCE_DIR}/python/tests/test_*.py)
# tools/check-python --rest, tools/check-engines and tools/check-wheel run these.
list(FILTER pytest_files EXCLUDE REGEX
     "/test_(vllm|lmcache|sglang|transformers|installed|adapters|semantic|retrieval)_")
foreach(pytest_file ${pytest_files})
  terrace_pytest_file(${pytest_file})
endforeach()
