# Libraries and programs. With terrace_test (tests.cmake), every folder's CMakeLists.txt is a list of
# these.

# Compiles up to 32 sources of a target as one: most of the time of a compilation goes into
# headers and into templates that each source has anew. So names in anonymous namespaces are unique
# in a target. OFF compiles each source alone, which is quicker after a change to one.
option(TERRACE_UNITY "Compile several sources of a target as one" ON)
set(TERRACE_UNITY_SOURCES 32 CACHE STRING "How many sources are compiled as one; 0: all of a target")
function(terrace_compile_together target)
  set_target_properties(${target} PROPERTIES UNITY_BUILD ${TERRACE_UNITY}
                        UNITY_BUILD_BATCH_SIZE ${TERRACE_UNITY_SOURCES})
  if(TERRACE_UNITY)  # GCC takes a source that another one includes for a header
    target_compile_options(${target} PRIVATE
      $<$<COMPILE_LANG_AND_ID:CXX,GNU>:-Wno-subobject-linkage>)
  endif()
  set_property(GLOBAL APPEND PROPERTY terrace_compiled_together ${target})
endfunction()

# For code that takes longer to optimize than to run. _FORTIFY_SOURCE needs the optimizer.
function(terrace_unoptimized target)
  target_compile_options(${target} PRIVATE -O0 -U_FORTIFY_SOURCE)
endfunction()

# terrace_library(storage SOURCES a.cc b.cc DEPS terrace::base PRIVATE_DEPS RocksDB::rocksdb-shared)
function(terrace_library name)
  cmake_parse_arguments(ARG "" "" "SOURCES;DEPS;PRIVATE_DEPS" ${ARGN})
  add_library(terrace_${name} STATIC EXCLUDE_FROM_ALL ${ARG_SOURCES})  # for those who need it
  add_library(terrace::${name} ALIAS terrace_${name})
  target_include_directories(terrace_${name} PUBLIC ${PROJECT_SOURCE_DIR})
  target_link_libraries(terrace_${name} PUBLIC ${ARG_DEPS}
                        PRIVATE ${ARG_PRIVATE_DEPS} terrace_warnings)
  terrace_compile_together(terrace_${name})
endfunction()

# terrace_binary(terraced SOURCES main.cc DEPS terrace::server)
function(terrace_binary name)
  cmake_parse_arguments(ARG "" "" "SOURCES;DEPS" ${ARGN})
  add_executable(${name} ${ARG_SOURCES})
  target_link_libraries(${name} PRIVATE ${ARG_DEPS} terrace_warnings)
  terrace_compile_together(${name})
  if(TERRACE_THREAD_SANITIZER)  # no test that it builds starts one
    set_target_properties(${name} PROPERTIES EXCLUDE_FROM_ALL ON)
  endif()
endfunction()
