# What `pip install .` and tools/wheel take out of a build (pyproject.toml): the client library and the
# programs, in folders of the package python/terrace. scikit-build-core sets SKBUILD.
if(NOT SKBUILD)
  return()
endif()
install(TARGETS terrace_shared LIBRARY DESTINATION terrace/lib NAMELINK_SKIP COMPONENT python)
set(programs terraced terrace terrace-controller terrace-evaluation)
install(TARGETS ${programs} RUNTIME DESTINATION terrace/bin COMPONENT python)
# A wheel may not contain libexpat.so, because manylinux expects it everywhere. But a container that
# has only Python lacks it.
if(TARGET PkgConfig::expat AND EXISTS ${expat_LIBDIR}/libexpat.a)
  set_property(TARGET PkgConfig::expat PROPERTY INTERFACE_LINK_LIBRARIES -l:libexpat.a)
  foreach(program ${programs})
    target_sources(${program} PRIVATE packaging/arc4random.cc)
  endforeach()
endif()
