cmake_minimum_required(VERSION 3.25)
project(terrace VERSION 0.5.0 LANGUAGES CXX)

set(CMAKE_CXX_STANDARD 20)
set(CMAKE_CXX_STANDARD_REQUIRED ON)
set(CMAKE_CXX_EXTENSIONS OFF)
set(CMAKE_CXX_SCAN_FOR_MODULES OFF)
set(CMAKE_EXPORT_COMPILE_COMMANDS ON)
set(CMAKE_RUNTIME_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/bin)
set(TERRACE_SANITIZE "" CACHE STRING "address,undefined | thread | empty")
option(TERRACE_WERROR "Warnings are errors. The presets set it; another compiler has other warnings" OFF)

include(cmake/dependencies.cmake)

add_library(terrace_warnings INTERFACE)
target_compile_options(terrace_warnings INTERFACE
  $<$<COMPILE_LANGUAGE:CXX>:-Wall -Wextra -Wconversion
    $<$<NOT:$<BOOL:$<TARGET_PROPERTY:TERRACE_MAY_SHADOW>>>:-Wshadow> $<$<BOOL:${TERRACE_WERROR}>:-Werror>>
  $<$<AND:$<COMPILE_LANGUAGE:CXX>,$<CXX_COMPILER_ID:Clang>>:-Wthread-safety -Wreserved-identifier>)
if(CMAKE_CXX_COMPILER_ID STREQUAL "GNU" AND CMAKE_CXX_COMPILER_VERSION VERSION_LESS 13)
  # GCC 12 sees all four inside std::string's operator+ where there is nothing (GCC bug 105651).
  target_compile_options(terrace_warnings INTERFACE
    $<$<COMPILE_LANGUAGE:CXX>:-Wno-array-bounds -Wno-restrict
                                 -Wno-stringop-overflow -Wno-stringop-overread>)
endif()
if(TERRACE_SANITIZE STREQUAL "thread")
  set(TERRACE_THREAD_SANITIZER ON)
endif()
if(TERRACE_SANITIZE)
  add_compile_options(-fsanitize=${TERRACE_SANITIZE} -fno-sanitize-recover=all
                      -fno-omit-frame-pointer)
  add_link_options(-fsanitize=${TERRACE_SANITIZE} -fuse-ld=lld)  # a program for each test
else()
  # An engine may link the SDK into a shared object, such as a Python module. Calls stay direct.
  add_compile_options("$<$<COMPILE_LANGUAGE:CXX>:-fPIC;-fno-semantic-interposition>")
  # As the libraries were built: without it, Abseil's headers call functions that they lack.
  # TERRACE_CHECK does not depend on it.
  add_compile_definitions(NDEBUG)
endif()
include(cmake/compiler_memory.cmake)

find_program(TERRACE_CCACHE ccache)
if(TERRACE_CCACHE)  # a checkout in any folder finds what another one compiled
  set(CMAKE_CXX_COMPILER_LAUNCHER
      ${CMAKE_COMMAND} -E env CCACHE_BASEDIR=${PROJECT_SOURCE_DIR} CCACHE_NOHASHDIR=1
      CCACHE_SLOPPINESS=pch_defines,time_macros ${TERRACE_CCACHE})
  if(NOT TERRACE_SANITIZE)  # the Python package finds what the release build compiled
    list(INSERT CMAKE_CXX_COMPILER_LAUNCHER -1 CCACHE_IGNOREOPTIONS=-Werror)
  endif()
endif()

include(cmake/cuda.cmake)
include(cmake/terrace.cmake)
include(cmake/tests.cmake)
enable_testing()
foreach(room base cluster proto kernels transport storage server client tools tests)
  add_subdirectory(${room})
endforeach()
if(TERRACE_SANITIZE)  # tests spend less time in these than optimizing them takes
  terrace_unoptimized(terrace_capi)
  terrace_unoptimized(terrace_evaluation_parts)
  terrace_unoptimized(terrace_proto_messages)
else()
  target_compile_options(terrace_sim PRIVATE -O1)
endif()
include(cmake/shared_library.cmake)
include(cmake/python_package.cmake)
include(cmake/install.cmake)
include(cmake/precompiled_headers.cmake)
