# Tests: one program for each folder, one entry of ctest for each source.

# terrace_test(index/index_test DEPS terrace::storage TIMEOUT_S 120) adds index/index_test.cc to the
# folder's program, for example bin/storage_tests, and gives it an entry of its own in ctest. So ctest
# runs each source in its own process, but headers are compiled once for many of them.
#
# SOURCES: others that it needs. SHARDS: a source that runs long gets so many entries, each with a
# part of its tests. OPTIMIZED: only what is tested is optimized, because optimizing a test
# takes longer than running it. A test that computes much itself says OPTIMIZED.
# ON_EPOLL: further entries run the same tests with the epoll loop, as on a kernel that denies
# io_uring.
# ALONE: its own program. Tests with the labels slow, gpu and rdma, which people start by hand, have
# one too.
#
# Each folder has one kind of tests, TERRACE_TEST_KIND: "system" tests start real processes, "crash"
# tests run a store through many power cuts, "fuzz" are the fuzzers, "s3" tests need Ceph, all others
# are "unit". Python scripts are "script", and the Python client's tests are "python". A test that
# says UNSANITIZED is of the kind "unsanitized", whatever its folder: a sanitizer would be most of its
# time. The cache variable TERRACE_TESTS (CMakePresets.json) says which kinds a build runs; a test of
# another kind is built on demand only.
#
# An entry with the label "timed" runs while no other does. Tests whose names begin with timed_ get such
# an entry, NAME.timed.
#
# Plain tools/test builds the target quick_tests, and leaves out three labels. Each has a preset of
# tools/test. "timed" is the first. "thorough" is for tests that would make it too slow, such as the
# entries on epoll. "extended" is for tests that need more than tools/dev/packages.txt, or minutes.
#
# A test that asks is_long_run() for its number of seeds gets the label "seeds".
#
# CI runs the preset asan in three parts. Each has a target, and the first two have a label of the
# same name: storage_part needs no gRPC, system_part starts processes, and rest_part is all else.
set(TERRACE_TEST_KIND unit)
set(TERRACE_TESTS "unit;system;crash;fuzz;s3;script;unsanitized" CACHE STRING
    "Kinds of tests that are built and run")
foreach(target quick_tests thorough_tests extended_tests seeds_tests slow_tests storage_part
               system_part rest_part)
  add_custom_target(${target})
endforeach()
add_dependencies(thorough_tests quick_tests)
include(CheckLinkerFlag)
check_linker_flag(CXX -fuse-ld=lld TERRACE_HAS_LLD)
set(TERRACE_REPORTS ${PROJECT_BINARY_DIR}/reports)  # JUnit XML of each entry, for tools/dev/count-tests
# For tools/check-changed, a line for each entry: its name, its program, its sources.
set(TERRACE_TEST_LIST ${PROJECT_BINARY_DIR}/tests.txt)
file(WRITE ${TERRACE_TEST_LIST} "")

function(terrace_test path)
  get_filename_component(name ${path} NAME)
  cmake_parse_arguments(ARG "OPTIMIZED;ALONE;ON_EPOLL;UNSANITIZED" "TIMEOUT_S;SHARDS" "DEPS;LABELS;SOURCES" ${ARGN})
  # "uninstrumented": over libraries that Debian builds without the thread sanitizer, which then
  # sees races that are none. "one_thread": there is nothing to see.
  if(TERRACE_THREAD_SANITIZER AND "${ARG_LABELS}" MATCHES "uninstrumented|one_thread")
    return()
  endif()
  if(ARG_UNSANITIZED)
    if(TERRACE_SANITIZE)
      return()
    endif()
    set(TERRACE_TEST_KIND unsanitized)
  endif()
  set(sources ${path}.cc ${ARG_SOURCES})
  set(filter *)
  if(ARG_ALONE OR "${ARG_LABELS}" MATCHES "slow|gpu|rdma")
    set(program ${name})
  else()
    get_filename_component(folder ${CMAKE_CURRENT_SOURCE_DIR} NAME)
    set(program ${folder}_tests)
    if(ARG_OPTIMIZED)
      set(program ${folder}_optimized_tests)
    elseif(ARG_UNSANITIZED)
      set(program ${folder}_unsanitized_tests)
    endif()
    terrace_test_suites(suites ${sources})
    string(REGEX REPLACE "([^;]+)" "\\1.*:*/\\1.*" filter "${suites}")
    string(REPLACE ";" ":" filter "${filter}")
  endif()
  if(ARG_UNSANITIZED OR "${ARG_LABELS}" MATCHES "slow|rdma")
    set(ARG_OPTIMIZED ON)
  endif()
  terrace_test_program(${program} ${ARG_OPTIMIZED})
  target_sources(${program} PRIVATE ${sources})
  target_link_libraries(${program} PRIVATE ${ARG_DEPS})
  if(NOT TERRACE_TEST_KIND IN_LIST TERRACE_TESTS)
    return()
  endif()
  if(NOT "${ARG_LABELS}" MATCHES "rdma|slow")  # their steps build those by name
    set_target_properties(${program} PROPERTIES EXCLUDE_FROM_ALL OFF)
  endif()
  if(slow IN_LIST ARG_LABELS)
    add_dependencies(slow_tests ${program})
  endif()
  if(TERRACE_TEST_KIND STREQUAL crash)
    list(APPEND ARG_LABELS crash)
  endif()
  if(NOT "${ARG_LABELS}" MATCHES "slow|gpu|rdma")
    terrace_part_of_tests(part)
    list(APPEND ARG_LABELS ${part})
    add_dependencies(${part} ${program})
    if(extended IN_LIST ARG_LABELS)
      add_dependencies(extended_tests ${program})
    elseif("${ARG_LABELS}" MATCHES "timed|thorough")
      add_dependencies(thorough_tests ${program})
    elseif(NOT crash IN_LIST ARG_LABELS)
      add_dependencies(quick_tests ${program})
    endif()
    terrace_sources_match(has_seeds "is_long_run\\(" ${sources})
    if(has_seeds)
      list(APPEND ARG_LABELS seeds)
      add_dependencies(seeds_tests ${program})
    endif()
  endif()
  if(NOT ARG_TIMEOUT_S)
    set(ARG_TIMEOUT_S 600)
  endif()
  if(NOT ARG_SHARDS)
    set(ARG_SHARDS 1)
  endif()
  set(cost ${ARG_SHARDS})  # those that run long start first
  if(TERRACE_TEST_KIND STREQUAL system)
    set(cost 3)
  endif()
  set(loops automatic)
  if(ARG_ON_EPOLL)
    list(APPEND loops epoll)
  endif()
  foreach(loop ${loops})
    foreach(shard RANGE 1 ${ARG_SHARDS})
      set(entry ${name})
      set(labels ${ARG_LABELS})
      set(environment "GTEST_TOTAL_SHARDS=${ARG_SHARDS}")
      if(loop STREQUAL epoll)
        string(APPEND entry .epoll)
        list(APPEND labels thorough)
        list(APPEND environment "TERRACE_EVENT_LOOP=epoll")
      endif()
      if(ARG_SHARDS GREATER 1)
        string(APPEND entry .${shard})
      endif()
      math(EXPR index "${shard} - 1")
      list(APPEND environment "GTEST_SHARD_INDEX=${index}")
      terrace_test_entry(${entry} "${filter}-*.timed_*" "${labels}" "${environment}")
    endforeach()
  endforeach()
  terrace_sources_match(has_timed "^(TEST.*,| +) timed_" ${sources})
  if(has_timed)
    string(REPLACE ".*" ".timed_*" filter "${filter}")
    string(REGEX REPLACE "^\\*$" "*.timed_*" filter "${filter}")
    terrace_test_entry(${name}.timed "${filter}" "${ARG_LABELS};timed" "")
    if(ARG_ON_EPOLL)
      terrace_test_entry(${name}.epoll.timed "${filter}" "${ARG_LABELS};timed" TERRACE_EVENT_LOOP=epoll)
    endif()
  endif()
endfunction()

# For terrace_test, whose variables it reads.
function(terrace_test_entry entry filter labels environment)
  # CTest would give entries of one name each other's labels, also in different folders.
  get_property(taken GLOBAL PROPERTY terrace_test_entries)
  if(entry IN_LIST taken)
    string(APPEND entry .${program})
  endif()
  set_property(GLOBAL APPEND PROPERTY terrace_test_entries ${entry})
  add_test(NAME ${entry} COMMAND ${program} --gtest_brief=1 --gtest_filter=${filter}
           --gtest_output=xml:${TERRACE_REPORTS}/${entry}.xml)
  if(NOT labels MATCHES "slow|gpu|rdma")
    terrace_list_test(${entry} ${program} ${sources})
  endif()
  if(TERRACE_THREAD_SANITIZER)
    list(APPEND environment "TSAN_OPTIONS=suppressions=${PROJECT_SOURCE_DIR}/tests/tsan.supp")
  endif()
  set_tests_properties(${entry} PROPERTIES TIMEOUT ${ARG_TIMEOUT_S} COST ${cost}
                       ENVIRONMENT "${environment}")
  terrace_label_test(${entry} ${labels})
endfunction()

function(terrace_label_test entry)
  set_tests_properties(${entry} PROPERTIES LABELS "${ARGN}")
  if(timed IN_LIST ARGN)
    set_tests_properties(${entry} PROPERTIES RUN_SERIAL TRUE)
  endif()
endfunction()

function(terrace_part_of_tests out)
  file(RELATIVE_PATH folder ${PROJECT_SOURCE_DIR} ${CMAKE_CURRENT_SOURCE_DIR})
  if(TERRACE_TEST_KIND STREQUAL system OR folder STREQUAL tests/s3)
    set(${out} system_part PARENT_SCOPE)
  elseif(folder MATCHES "^(base|cluster|kernels|transport|storage|tests/(sim|store|contract))")
    set(${out} storage_part PARENT_SCOPE)
  else()
    set(${out} rest_part PARENT_SCOPE)
  endif()
endfunction()

# Whether a line of one of the sources matches the regular expression.
function(terrace_sources_match out expression)
  set(${out} FALSE PARENT_SCOPE)
  foreach(source ${ARGN})
    file(STRINGS ${source} lines REGEX "${expression}")
    if(lines)
      set(${out} TRUE PARENT_SCOPE)
    endif()
  endforeach()
endfunction()

# Adds the unittest script PATH.py as a test. Its argument is the directory of the programs.
function(terrace_python_test path)
  get_filename_component(name ${path} NAME)
  cmake_parse_arguments(ARG "UNSANITIZED" "" "LABELS" ${ARGN})
  set(kind script)
  if(ARG_UNSANITIZED)
    set(kind unsanitized)
  endif()
  if(NOT kind IN_LIST TERRACE_TESTS)
    return()
  endif()
  add_test(NAME ${name} COMMAND Python3::Interpreter ${PROJECT_SOURCE_DIR}/tests/run_unittest.py
           ${TERRACE_REPORTS}/${name}.xml ${CMAKE_CURRENT_SOURCE_DIR}/${path}.py
           ${CMAKE_RUNTIME_OUTPUT_DIRECTORY})
  set_tests_properties(${name} PROPERTIES TIMEOUT 900 COST 10
    ENVIRONMENT "LSAN_OPTIONS=suppressions=${PROJECT_SOURCE_DIR}/tests/lsan.supp:print_suppressions=0")
  terrace_label_test(${name} ${ARG_LABELS} system_part)
  terrace_list_test(${name} - ${path}.py)
endfunction()

# PROGRAM: the target that the entry runs, or - for a script. Further arguments: its sources.
function(terrace_list_test entry program)
  file(RELATIVE_PATH folder ${PROJECT_SOURCE_DIR} ${CMAKE_CURRENT_SOURCE_DIR})
  list(TRANSFORM ARGN PREPEND ${folder}/)
  list(JOIN ARGN " " sources)
  file(APPEND ${TERRACE_TEST_LIST} "${entry} ${program} ${sources}\n")
endfunction()

# The names of the suites in some sources. A suite in two sources of a folder would run twice.
function(terrace_test_suites out)
  set(suites "")
  foreach(source ${ARGN})
    get_filename_component(source ${source} ABSOLUTE)
    set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${source})
    file(STRINGS ${source} lines REGEX "^TEST(_F|_P)?\\(")
    list(TRANSFORM lines REPLACE "^TEST[_FP]*\\(([A-Za-z0-9_]+),.*" "\\1")
    list(APPEND suites ${lines})
  endforeach()
  list(REMOVE_DUPLICATES suites)
  get_property(known DIRECTORY PROPERTY terrace_test_suites)
  foreach(suite ${suites})
    if(suite IN_LIST known)
      message(FATAL_ERROR "${ARGV1}: another source of this folder has the suite ${suite} too")
    endif()
  endforeach()
  set_property(DIRECTORY APPEND PROPERTY terrace_test_suites ${suites})
  set(${out} "${suites}" PARENT_SCOPE)
endfunction()

function(terrace_test_program program optimized)
  if(TARGET ${program})
    return()
  endif()
  add_executable(${program} EXCLUDE_FROM_ALL)
  target_link_libraries(${program} PRIVATE terrace_warnings ${CMAKE_DL_LIBS}
                        $<TARGET_NAME_IF_EXISTS:GTest::gtest_main>)
  terrace_compile_together(${program})
  # Sources compiled together: a local name in one test may be a constant in another one's source.
  set_target_properties(${program} PROPERTIES TERRACE_MAY_SHADOW ${TERRACE_UNITY})
  if(optimized)
    target_compile_options(${program} PRIVATE -O1 ${TERRACE_NO_LINE_NUMBERS})
  else()
    terrace_unoptimized(${program})
  endif()
  if(TERRACE_HAS_LLD)
    target_link_options(${program} PRIVATE -fuse-ld=lld)
  endif()
endfunction()
