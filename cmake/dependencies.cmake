# Finds the libraries, and names all that are missing in one error. It downloads nothing.
set(missing_packages)  # Debian's and Ubuntu's names

# terrace_need(DEBIAN_PACKAGES NAME ARGUMENTS...): the rest is as for find_package.
macro(terrace_need packages name)
  find_package(${name} QUIET ${ARGN})
  if(NOT ${name}_FOUND)
    list(APPEND missing_packages ${packages})
  endif()
endmacro()

# Defines the target PkgConfig::NAME.
macro(terrace_need_module package name module)
  if(PkgConfig_FOUND)
    pkg_check_modules(${name} QUIET IMPORTED_TARGET ${module})
  endif()
  if(NOT ${name}_FOUND)
    list(APPEND missing_packages ${package})
  endif()
endmacro()

# COMMAND: find_program or find_path.
macro(terrace_need_file package command variable name)
  cmake_language(CALL ${command} ${variable} ${name})
  if(NOT ${variable})
    list(APPEND missing_packages ${package})
  endif()
endmacro()

# Before glibc 2.34, only some targets would get -pthread, and no precompiled header would fit them.
# They link libpthread instead.
set(THREADS_HAVE_PTHREAD_ARG OFF)
find_package(Threads REQUIRED)
terrace_need(pkg-config PkgConfig)
terrace_need(python3 Python3 COMPONENTS Interpreter)
terrace_need(libssl-dev OpenSSL)
terrace_need(zlib1g-dev ZLIB)
find_package(Protobuf QUIET CONFIG)  # CMake's own module does not know that it needs Abseil
if(NOT Protobuf_FOUND)
  terrace_need(libprotobuf-dev Protobuf)
endif()
terrace_need_file(protobuf-compiler find_program TERRACE_PROTOC protoc)
terrace_need_file(protobuf-compiler-grpc find_program TERRACE_GRPC_PLUGIN grpc_cpp_plugin)
if(missing_packages)  # without these, the CMake file of gRPC ends with an error of its own
  list(APPEND missing_packages libgrpc++-dev)
else()
  terrace_need(libgrpc++-dev gRPC CONFIG)
endif()
terrace_need(libspdlog-dev spdlog CONFIG)
terrace_need(librocksdb-dev RocksDB CONFIG)
terrace_need(prometheus-cpp-dev prometheus-cpp CONFIG)
terrace_need(nlohmann-json3-dev nlohmann_json CONFIG)
terrace_need(libcli11-dev CLI11 CONFIG)
terrace_need(libtomlplusplus-dev tomlplusplus CONFIG)
terrace_need_module(liburing-dev uring liburing)
terrace_need_module(libisal-dev isal libisal)
terrace_need_module(libmicrohttpd-dev libmicrohttpd libmicrohttpd)
terrace_need_module(libzstd-dev libzstd libzstd)
terrace_need_module(libopenblas-pthread-dev openblas openblas)
terrace_need_module(libhiredis-dev hiredis hiredis)
terrace_need_file(libhnswlib-dev find_path TERRACE_HNSWLIB_INCLUDE hnswlib/hnswlib.h)
if(NOT SKBUILD)  # the Python package has no tests
  terrace_need(libgtest-dev GTest CONFIG)
endif()
if(missing_packages)
  list(JOIN missing_packages " " missing_packages)
  message(FATAL_ERROR "Packages are missing. On Debian 12 and Ubuntu 24.04, this command installs them:\n"
                      "  sudo apt-get install ${missing_packages}\n"
                      "On other systems, or without root, these take them from conda-forge:\n"
                      "  tools/setup && . tools/environment")
endif()

if(CMAKE_CROSSCOMPILING)  # gRPC's own plugin is for the other CPU
  set_property(TARGET gRPC::grpc_cpp_plugin PROPERTY IMPORTED_LOCATION_NONE ${TERRACE_GRPC_PLUGIN})
endif()

# Its _FILE_OFFSET_BITS changes nothing on 64 bits, but would not fit the precompiled headers.
set_property(TARGET PkgConfig::hiredis PROPERTY INTERFACE_COMPILE_OPTIONS "")

pkg_check_modules(ibverbs IMPORTED_TARGET libibverbs)  # without its headers the rdma transport says so
pkg_check_modules(libcurl IMPORTED_TARGET libcurl)
pkg_check_modules(expat IMPORTED_TARGET expat)
if(libcurl_FOUND AND expat_FOUND)  # without them a bucket as shared tier is refused
  set(TERRACE_HAS_S3 ON)
endif()
