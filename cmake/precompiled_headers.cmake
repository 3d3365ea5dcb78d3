# Precompiles the headers of the standard library, of gRPC and of GoogleTest. Targets share them:
# there is one for each combination of these libraries, with and without optimization. Include this
# file after all targets have their options and libraries.
#
# Only for GCC. Clang's header has the checkout's path in it, so ccache could not serve another
# checkout. Clang's builds also find the missing includes that these headers hide.
if(NOT CMAKE_CXX_COMPILER_ID STREQUAL "GNU")
  return()
endif()

function(terrace_precompile_headers target)
  get_property(options TARGET ${target} PROPERTY COMPILE_OPTIONS)
  get_property(own_libraries TARGET ${target} PROPERTY LINK_LIBRARIES)
  if(options MATCHES "-O3|-ffp-" OR own_libraries MATCHES "CUDA::")  # the header would not fit
    return()
  endif()
  set(name terrace_headers)
  set(headers algorithm array atomic charconv chrono cmath condition_variable deque filesystem
      fstream functional map memory mutex numeric optional set span sstream string thread
      unordered_map unordered_set vector)
  set(libraries terrace_warnings)
  terrace_linked_libraries(grpc ${target})
  list(FILTER grpc INCLUDE REGEX "^gRPC::")
  if(grpc)
    string(APPEND name _grpc)
    list(APPEND headers grpcpp/grpcpp.h google/protobuf/message.h google/protobuf/map_field.h)
    list(APPEND libraries gRPC::grpc++ protobuf::libprotobuf)
  endif()
  if(-O0 IN_LIST options)
    string(APPEND name _unoptimized)
    if(own_libraries MATCHES "GTest::" AND TARGET GTest::gtest)
      string(APPEND name _gtest)
      list(APPEND headers gtest/gtest.h)
      list(APPEND libraries GTest::gtest)
    endif()
  elseif(options MATCHES "-O[1g]" AND CMAKE_CXX_COMPILER_VERSION VERSION_GREATER_EQUAL 13)
    set(level ${CMAKE_MATCH_0})  # this GCC refuses the header of -O2
    string(APPEND name ${level})
  endif()
  if(NOT TARGET ${name})
    add_library(${name} OBJECT EXCLUDE_FROM_ALL ${PROJECT_BINARY_DIR}/empty.cc)
    list(TRANSFORM headers REPLACE ".+" "<\\0>")
    target_precompile_headers(${name} PRIVATE ${headers})
    target_link_libraries(${name} PRIVATE ${libraries})
    target_compile_options(${name} PRIVATE ${level})
    if(-O0 IN_LIST options)
      terrace_unoptimized(${name})
    endif()
  endif()
  target_precompile_headers(${target} REUSE_FROM ${name})
endfunction()

file(CONFIGURE OUTPUT ${PROJECT_BINARY_DIR}/empty.cc CONTENT "")
get_property(targets GLOBAL PROPERTY terrace_compiled_together)
foreach(target ${targets})
  terrace_precompile_headers(${target})
endforeach()
