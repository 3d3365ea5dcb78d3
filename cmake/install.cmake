# What `cmake --install` takes out of a build, in two components: "node" is the programs, "sdk"
# is what an engine's author links, in C++ or in C. cmake/install_packages.cmake makes Debian packages
# of them.
if(TERRACE_SANITIZE)  # such a build is for tests only
  return()
endif()
include(GNUInstallDirs)
include(CMakePackageConfigHelpers)

install(TARGETS terrace terrace-evaluation terraced terrace-controller terrace-index
        COMPONENT node)

# The headers that engines include, and all that those include. tests/sdk_headers.py compares.
set(TERRACE_SDK_HEADERS
  base/check.h base/chunk_key.h base/cold_key.h base/geometry.h base/identity.h base/limits.h base/node_id.h
  base/prompt_position.h
  base/region.h base/retention.h base/status.h base/events/event_cursor.h base/events/tier_change.h
  proto/index_limits.h client/index.h
  client/documents.h client/events.h client/planned_blocks.h client/ranked.h client/ranked_types.h
  client/estimate_types.h client/hot_cold.h client/planned_load.h client/pool_types.h
  client/named_types.h client/prompt_types.h client/terrace.h client/types.h)
# LIBRARY:PACKAGE, a library that the SDK calls and the Debian package that an engine's author needs
# to link it.
set(TERRACE_SDK_NEEDS
  grpc++:libgrpc++-dev gpr:libgrpc-dev absl_synchronization:libabsl-dev protobuf:libprotobuf-dev
  spdlog:libspdlog-dev fmt:libfmt-dev ssl:libssl-dev crypto:libssl-dev uring:liburing-dev isal:libisal-dev)

# One archive of all parts, so that its user has to know neither the parts nor their order.
add_library(terrace_sdk STATIC)
foreach(part client transport proto proto_messages kernels codec engine_device cluster base client_cold
             control_messages)
  target_sources(terrace_sdk PRIVATE $<TARGET_OBJECTS:terrace_${part}>)
endforeach()
set_target_properties(terrace_sdk PROPERTIES OUTPUT_NAME terrace LINKER_LANGUAGE CXX)
if(CMAKE_STRIP)  # debug information is three quarters of it
  add_custom_command(TARGET terrace_sdk POST_BUILD
                     COMMAND ${CMAKE_STRIP} --strip-debug $<TARGET_FILE:terrace_sdk>)
endif()
install(TARGETS terrace_sdk COMPONENT sdk)

# The folders client/ and base/ stay below a folder of ours, which is the include directory.
foreach(header ${TERRACE_SDK_HEADERS})
  get_filename_component(folder ${header} DIRECTORY)
  install(FILES ${header} DESTINATION ${CMAKE_INSTALL_INCLUDEDIR}/terrace/${folder} COMPONENT sdk)
endforeach()

set(package_folder ${CMAKE_INSTALL_LIBDIR}/cmake/Terrace)
configure_package_config_file(cmake/TerraceConfig.cmake.in TerraceConfig.cmake
                              INSTALL_DESTINATION ${package_folder}
                              NO_CHECK_REQUIRED_COMPONENTS_MACRO)
# A project that asks for an earlier release gets this one.
write_basic_package_version_file(TerraceConfigVersion.cmake COMPATIBILITY AnyNewerVersion)
install(FILES ${PROJECT_BINARY_DIR}/TerraceConfig.cmake
              ${PROJECT_BINARY_DIR}/TerraceConfigVersion.cmake
        DESTINATION ${package_folder} COMPONENT sdk)

# The prefix is relative to the file, because `cmake --install --prefix` may name another one.
set(pkgconfig_folder ${CMAKE_INSTALL_FULL_LIBDIR}/pkgconfig)
file(RELATIVE_PATH prefix_from_pkgconfig ${pkgconfig_folder} ${CMAKE_INSTALL_PREFIX})
string(REGEX REPLACE "/$" "" prefix_from_pkgconfig ${prefix_from_pkgconfig})
list(TRANSFORM TERRACE_SDK_NEEDS REPLACE "^(.+):.+$" "-l\\1" OUTPUT_VARIABLE link_options)
list(JOIN link_options " " link_options)
configure_file(cmake/terrace.pc.in terrace.pc @ONLY)
configure_file(cmake/terrace-c.pc.in terrace-c.pc @ONLY)
install(FILES ${PROJECT_BINARY_DIR}/terrace.pc ${PROJECT_BINARY_DIR}/terrace-c.pc
        DESTINATION ${CMAKE_INSTALL_LIBDIR}/pkgconfig COMPONENT sdk)

# For C. Its headers need no others.
install(TARGETS terrace_shared COMPONENT sdk)
file(GLOB c_headers client/capi/terrace*.h)
install(FILES ${c_headers} DESTINATION ${CMAKE_INSTALL_INCLUDEDIR} COMPONENT sdk)

add_test(NAME sdk_headers
         COMMAND Python3::Interpreter ${PROJECT_SOURCE_DIR}/tests/sdk_headers.py
                 ${PROJECT_SOURCE_DIR} ${TERRACE_SDK_HEADERS})
add_test(NAME sdk_examples
         COMMAND Python3::Interpreter ${PROJECT_SOURCE_DIR}/tests/sdk_examples.py
                 ${PROJECT_SOURCE_DIR} ${CMAKE_CXX_COMPILER})
set_tests_properties(sdk_examples PROPERTIES LABELS extended)

include(cmake/install_packages.cmake)
