# Debian packages by `cpack`: terrace has the programs and all that a node and a controller need to
# run as services; terrace-dev is the SDK. What `cmake --install` leaves out (EXCLUDE_FROM_ALL) is only for
# packages, because it names /usr and /etc.
set(packaging ${PROJECT_SOURCE_DIR}/packaging)
set(units ${PROJECT_SOURCE_DIR}/deploy/systemd)
install(FILES ${units}/terraced.service ${units}/terrace-controller.service ${units}/terrace-index.service
        DESTINATION lib/systemd/system COMPONENT node
        EXCLUDE_FROM_ALL)
install(DIRECTORY ${units}/ DESTINATION share/doc/terrace/examples COMPONENT node EXCLUDE_FROM_ALL
        FILES_MATCHING PATTERN "*.conf")
install(FILES ${packaging}/node.toml ${packaging}/controller.toml ${packaging}/index.toml
        DESTINATION /etc/terrace COMPONENT node EXCLUDE_FROM_ALL)
list(JOIN CMAKE_CROSSCOMPILING_EMULATOR , emulator)
install(CODE "
  set(ENV{QEMU} \"${emulator}\")
  execute_process(COMMAND ${Python3_EXECUTABLE} ${packaging}/manual_pages.py
                          $<TARGET_FILE:terrace> $<TARGET_FILE:terrace-evaluation>
                          $<TARGET_FILE:terraced> $<TARGET_FILE:terrace-controller>
                          $<TARGET_FILE:terrace-index>
                          \$ENV{DESTDIR}\${CMAKE_INSTALL_PREFIX}/share/man
                  COMMAND_ERROR_IS_FATAL ANY)"
        COMPONENT node EXCLUDE_FROM_ALL)

set(CPACK_GENERATOR DEB)
set(CPACK_PACKAGE_CONTACT "Terrace maintainers <maintainers@terrace.example.org>")
set(CPACK_PACKAGE_DIRECTORY ${PROJECT_BINARY_DIR}/packages)
set(CPACK_STRIP_FILES ON)
set(CPACK_SET_DESTDIR ON)  # else /etc/terrace would be this machine's own
set(CPACK_INSTALL_PREFIX /usr)
set(CPACK_COMPONENTS_ALL node sdk)
set(CPACK_COMPONENTS_GROUPING IGNORE)
set(CPACK_DEB_COMPONENT_INSTALL ON)
set(CPACK_DEBIAN_FILE_NAME DEB-DEFAULT)
if(CMAKE_CROSSCOMPILING AND CMAKE_SYSTEM_PROCESSOR STREQUAL aarch64)
  set(CPACK_DEBIAN_PACKAGE_ARCHITECTURE arm64)
  set(CPACK_DEBIAN_PACKAGE_SHLIBDEPS_PRIVATE_DIRS ${CMAKE_SYSROOT}/usr/lib
      ${CMAKE_SYSROOT}/usr/lib/aarch64-linux-gnu ${CMAKE_SYSROOT}/lib/aarch64-linux-gnu)
  set(CPACK_PROJECT_CONFIG_FILE ${PROJECT_BINARY_DIR}/for_dpkg.cmake)
  file(WRITE ${CPACK_PROJECT_CONFIG_FILE} "set(ENV{DEB_HOST_ARCH} arm64)\n")
endif()

set(CPACK_DEBIAN_NODE_PACKAGE_NAME terrace)
set(CPACK_DEBIAN_NODE_PACKAGE_SECTION database)
set(CPACK_COMPONENT_NODE_DESCRIPTION "KV-cache store for language-model inference
 The storage node terraced, the controller of a fleet, the index service, their systemd units, and
 the command line terrace with its benchmarks and simulations in terrace-evaluation.")
set(CPACK_DEBIAN_NODE_PACKAGE_SHLIBDEPS ON)
set(CPACK_DEBIAN_NODE_PACKAGE_DEPENDS adduser)
set(CPACK_DEBIAN_PACKAGE_RECOMMENDS ibverbs-providers)  # for RDMA, loaded at run time
set(CPACK_DEBIAN_NODE_PACKAGE_CONTROL_EXTRA
    ${packaging}/conffiles ${packaging}/postinst ${packaging}/prerm ${packaging}/postrm)

set(CPACK_DEBIAN_SDK_PACKAGE_NAME terrace-dev)
set(CPACK_DEBIAN_SDK_PACKAGE_SECTION libdevel)
set(CPACK_COMPONENT_SDK_DESCRIPTION "Client library of the Terrace KV-cache store
 For inference engines in C++: headers and a static library, with a CMake package and a pkg-config
 file. For other languages: a C interface, as header and shared library with a pkg-config file.")
set(CPACK_DEBIAN_SDK_PACKAGE_SHLIBDEPS ON)  # of the shared library
list(TRANSFORM TERRACE_SDK_NEEDS REPLACE "^.+:" "" OUTPUT_VARIABLE sdk_packages)
list(REMOVE_DUPLICATES sdk_packages)
list(JOIN sdk_packages ", " CPACK_DEBIAN_SDK_PACKAGE_DEPENDS)
include(CPack)
