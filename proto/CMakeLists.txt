# terrace_messages(NAME PROTOS a.proto b.proto SERVICES b.proto) makes the library terrace_NAME.
# Generated headers are included as "proto/control.grpc.pb.h", like every other header.
function(terrace_messages name)
  cmake_parse_arguments(ARG "" "" "PROTOS;SERVICES" ${ARGN})
  set(target terrace_${name})
  add_library(${target} STATIC EXCLUDE_FROM_ALL)
  add_library(terrace::${name} ALIAS ${target})
  target_link_libraries(${target} PUBLIC protobuf::libprotobuf gRPC::grpc++)
  target_include_directories(${target} SYSTEM PUBLIC ${PROJECT_BINARY_DIR} ${CMAKE_CURRENT_BINARY_DIR})
  protobuf_generate(TARGET ${target} LANGUAGE cpp PROTOS ${ARG_PROTOS} OUT_VAR messages
                    PROTOC_OUT_DIR ${CMAKE_CURRENT_BINARY_DIR})
  if(ARG_SERVICES)
    protobuf_generate(TARGET ${target} LANGUAGE grpc PROTOS ${ARG_SERVICES}
                      PROTOC_OUT_DIR ${CMAKE_CURRENT_BINARY_DIR}
                      GENERATE_EXTENSIONS .grpc.pb.h .grpc.pb.cc
                      PLUGIN protoc-gen-grpc=$<TARGET_FILE:gRPC::grpc_cpp_plugin>)
  endif()
  # Compiles the sources of the services together, so that gRPC's headers are read once. The sources
  # of the messages stay apart, because they have equal names at file scope.
  terrace_compile_together(${target})
  set_source_files_properties(${messages} PROPERTIES SKIP_UNITY_BUILD_INCLUSION ON)
endfunction()

terrace_messages(proto_messages PROTOS data.proto index.proto)
terrace_messages(control_messages PROTOS cluster.proto control.proto tiers.proto
                 SERVICES control.proto index.proto tiers.proto)
target_link_libraries(terrace_control_messages PUBLIC terrace_proto_messages)
terrace_cold(terrace_control_messages)
# With all of gRPC's headers, GCC would call libgrpc directly, which engines do not link.
set_target_properties(terrace_control_messages PROPERTIES DISABLE_PRECOMPILE_HEADERS ON)

# Messages of the controller and of etcd, apart from those of the SDK: an engine may load its own
# etcd client, and a message may be registered only once in a process.
terrace_messages(controller_messages PROTOS controller.proto etcd.proto
                 SERVICES controller.proto etcd.proto)
target_link_libraries(terrace_controller_messages PUBLIC terrace_control_messages)
terrace_cold(terrace_controller_messages)

terrace_library(proto SOURCES cluster_messages.cc fetch_items.cc field_count.cc fragment_map.cc message_kind.cc
                request_fragments.cc retention_hints.cc run_chunks.cc
                DEPS terrace::base terrace::cluster terrace::control_messages)
terrace_library(library_logs SOURCES library_logs.cc DEPS protobuf::libprotobuf gRPC::grpc++)
terrace_test(fetch_items_test DEPS terrace::proto)
terrace_test(field_count_test DEPS terrace::proto)
terrace_test(fragment_map_test DEPS terrace::proto)
terrace_test(request_fragments_test DEPS terrace::proto)
terrace_test(run_chunks_test DEPS terrace::proto)
terrace_test(message_kind_test DEPS terrace::proto)
