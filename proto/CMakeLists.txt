# Generated headers are included as "proto/control.grpc.pb.h", like every other header.
add_library(terrace_proto_messages STATIC cluster.proto control.proto data.proto index.proto
            tiers.proto)
target_link_libraries(terrace_proto_messages PUBLIC protobuf::libprotobuf gRPC::grpc++)
target_include_directories(terrace_proto_messages SYSTEM PUBLIC ${PROJECT_BINARY_DIR}
                           ${CMAKE_CURRENT_BINARY_DIR})
protobuf_generate(TARGET terrace_proto_messages LANGUAGE cpp OUT_VAR messages
                  PROTOC_OUT_DIR ${CMAKE_CURRENT_BINARY_DIR})
protobuf_generate(TARGET terrace_proto_messages LANGUAGE grpc PROTOS control.proto index.proto tiers.proto
                  PROTOC_OUT_DIR ${CMAKE_CURRENT_BINARY_DIR}
                  GENERATE_EXTENSIONS .grpc.pb.h .grpc.pb.cc
                  PLUGIN protoc-gen-grpc=$<TARGET_FILE:gRPC::grpc_cpp_plugin>)
# Compiles the sources of the services together, so that gRPC's headers are read once. The sources
# of the messages stay apart, because they have equal names at file scope.
terrace_compile_together(terrace_proto_messages)
# With all of gRPC's headers, GCC would call libgrpc directly, which engines do not link.
set_target_properties(terrace_proto_messages PROPERTIES DISABLE_PRECOMPILE_HEADERS ON)
set_source_files_properties(${messages} PROPERTIES SKIP_UNITY_BUILD_INCLUSION ON)

# Messages of the controller and of etcd, apart from those of the SDK: an engine may load its own
# etcd client, and a message may be registered only once in a process.
add_library(terrace_controller_messages STATIC EXCLUDE_FROM_ALL controller.proto etcd.proto)
add_library(terrace::controller_messages ALIAS terrace_controller_messages)
target_link_libraries(terrace_controller_messages PUBLIC protobuf::libprotobuf gRPC::grpc++)
target_include_directories(terrace_controller_messages SYSTEM PUBLIC ${PROJECT_BINARY_DIR}
                           ${CMAKE_CURRENT_BINARY_DIR})
protobuf_generate(TARGET terrace_controller_messages LANGUAGE cpp OUT_VAR controller_messages
                  PROTOC_OUT_DIR ${CMAKE_CURRENT_BINARY_DIR})
protobuf_generate(TARGET terrace_controller_messages LANGUAGE grpc
                  PROTOC_OUT_DIR ${CMAKE_CURRENT_BINARY_DIR}
                  GENERATE_EXTENSIONS .grpc.pb.h .grpc.pb.cc
                  PLUGIN protoc-gen-grpc=$<TARGET_FILE:gRPC::grpc_cpp_plugin>)
terrace_compile_together(terrace_controller_messages)
set_source_files_properties(${controller_messages} PROPERTIES SKIP_UNITY_BUILD_INCLUSION ON)

terrace_library(proto SOURCES cluster_messages.cc fetch_items.cc field_count.cc fragment_map.cc message_kind.cc
                request_fragments.cc retention_hints.cc
                DEPS terrace::base terrace::cluster terrace_proto_messages)
terrace_library(library_logs SOURCES library_logs.cc DEPS protobuf::libprotobuf gRPC::grpc++)
terrace_test(fetch_items_test DEPS terrace::proto)
terrace_test(field_count_test DEPS terrace::proto)
terrace_test(fragment_map_test DEPS terrace::proto)
terrace_test(request_fragments_test DEPS terrace::proto)
terrace_test(message_kind_test DEPS terrace::proto)
