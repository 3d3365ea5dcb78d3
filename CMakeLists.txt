cmake_minimum_required(VERSION 3.25)
project(terrace VERSION 0.2.0 LANGUAGES CXX)

set(CMAKE_CXX_STANDARD 20)
set(CMAKE_CXX_STANDARD_REQUIRED ON)
set(CMAKE_CXX_EXTENSIONS OFF)
set(CMAKE_EXPORT_COMPILE_COMMANDS ON)
set(CMAKE_RUNTIME_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/bin)
set(TERRACE_SANITIZE "" CACHE STRING "address,undefined | thread | empty")

# Debian 12 packages only (tools/packages.txt); nothing is downloaded here.
find_package(Threads REQUIRED)
find_package(OpenSSL REQUIRED)
find_package(spdlog CONFIG REQUIRED)
find_package(Protobuf REQUIRED)
find_package(gRPC CONFIG REQUIRED)
find_package(RocksDB CONFIG REQUIRED)
find_package(prometheus-cpp CONFIG REQUIRED)
find_package(GTest CONFIG REQUIRED)
find_package(nlohmann_json CONFIG REQUIRED)
find_package(CLI11 CONFIG REQUIRED)
find_package(PkgConfig REQUIRED)
pkg_check_modules(uring REQUIRED IMPORTED_TARGET liburing)
pkg_check_modules(isal REQUIRED IMPORTED_TARGET libisal)
pkg_check_modules(tomlplusplus REQUIRED IMPORTED_TARGET tomlplusplus)
pkg_check_modules(libmicrohttpd REQUIRED IMPORTED_TARGET libmicrohttpd)
pkg_check_modules(libzstd REQUIRED IMPORTED_TARGET libzstd)
pkg_check_modules(openblas REQUIRED IMPORTED_TARGET openblas)
pkg_check_modules(ibverbs IMPORTED_TARGET libibverbs)  # without it the rdma transport says so
pkg_check_modules(libcurl IMPORTED_TARGET libcurl)
pkg_check_modules(expat IMPORTED_TARGET expat)
if(libcurl_FOUND AND expat_FOUND)  # without them a bucket as shared tier is refused
  set(TERRACE_HAS_S3 ON)
endif()
pkg_check_modules(hiredis REQUIRED IMPORTED_TARGET hiredis)

add_library(terrace_warnings INTERFACE)
target_compile_options(terrace_warnings INTERFACE
  $<$<COMPILE_LANGUAGE:CXX>:-Wall -Wextra -Wconversion
    $<$<NOT:$<BOOL:$<TARGET_PROPERTY:TERRACE_MAY_SHADOW>>>:-Wshadow> -Werror>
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
endif()

find_program(TERRACE_CCACHE ccache)
if(TERRACE_CCACHE)  # a checkout in any folder finds what another one compiled
  set(CMAKE_CXX_COMPILER_LAUNCHER
      ${CMAKE_COMMAND} -E env CCACHE_BASEDIR=${PROJECT_SOURCE_DIR} CCACHE_NOHASHDIR=1
      CCACHE_SLOPPINESS=pch_defines,time_macros ${TERRACE_CCACHE})
endif()

include(cmake/cuda.cmake)
include(cmake/terrace.cmake)
include(cmake/tests.cmake)
enable_testing()
foreach(room base cluster proto kernels transport storage server client tools tests)
  add_subdirectory(${room})
endforeach()
if(TERRACE_SANITIZE)  # tests spend less time in these than optimizing them takes
  foreach(target terrace terrace_cli_program terrace-evaluation terrace_evaluation_parts
                 terrace_controller terrace_controller_messages terrace_proto_messages)
    target_compile_options(${target} PRIVATE -O0)
  endforeach()
endif()
include(cmake/shared_library.cmake)
include(cmake/python_package.cmake)
include(cmake/install.cmake)
