# libterrace.so: the client with its C interface, for engines in other languages (client/capi). It
# lives in one process with torch, grpcio, pyarrow and others, which bring versions of gRPC, protobuf
# and OpenSSL of their own. So it contains gRPC and OpenSSL, and shows only the C interface
# (client/capi/terrace.map). Debian's abseil and fmt have their version in the names of their symbols.
# Debian's static protobuf cannot go into a shared library (its thread-local variables), so that one
# stays outside. python/tests/package/test_one_process.py loads it beside others.
target_link_libraries(terrace_capi PRIVATE terrace::document_kernels)
if(TERRACE_SANITIZE)
  return()
endif()

get_target_property(grpc_library gRPC::grpc++ LOCATION)
get_filename_component(grpc_folder ${grpc_library} DIRECTORY)
if(EXISTS ${grpc_folder}/libgrpc++.a AND EXISTS ${grpc_folder}/libupb.a)
  set(inside grpc++ grpc gpr address_sorting upb cares ssl crypto z)
  list(TRANSFORM inside PREPEND -l:lib)
  list(TRANSFORM inside APPEND .a)
  execute_process(COMMAND ${PKG_CONFIG_EXECUTABLE} --static --libs-only-l grpc++
                  OUTPUT_VARIABLE abseil OUTPUT_STRIP_TRAILING_WHITESPACE COMMAND_ERROR_IS_FATAL ANY)
  string(REGEX MATCHALL "-labsl_[a-z0-9_]+" abseil "${abseil}")
  list(REMOVE_DUPLICATES abseil)
  set(grpc_and_openssl -Wl,--start-group ${inside} -Wl,--end-group ${abseil} re2)
else()  # conda-forge has no static libraries
  message(STATUS "${grpc_folder} has no static gRPC: libterrace.so links the shared gRPC and OpenSSL")
  set(grpc_and_openssl gRPC::grpc++ OpenSSL::SSL)
endif()

add_library(terrace_shared SHARED)
# Cold parts come last: of several copies of a template, the linker takes the first.
foreach(part capi client transport proto proto_messages kernels codec engine_device
             document_kernels cluster base client_cold control_messages)
  target_sources(terrace_shared PRIVATE $<TARGET_OBJECTS:terrace_${part}>)
endforeach()
set_target_properties(terrace_shared PROPERTIES
  OUTPUT_NAME terrace SOVERSION 1 LINKER_LANGUAGE CXX
  LINK_DEPENDS ${PROJECT_SOURCE_DIR}/client/capi/terrace.map)
target_link_options(terrace_shared PRIVATE
  -Wl,--version-script=${PROJECT_SOURCE_DIR}/client/capi/terrace.map -Wl,--no-undefined
  -Wl,--gc-sections -Wl,--as-needed)
target_link_libraries(terrace_shared PRIVATE
  ${grpc_and_openssl} protobuf::libprotobuf spdlog::spdlog PkgConfig::uring
  PkgConfig::isal Threads::Threads dl)
