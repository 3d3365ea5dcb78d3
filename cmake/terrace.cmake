# Libraries and programs. With terrace_test (tests.cmake), every folder's CMakeLists.txt is a list of
# these.

# Compiles the sources of a target as one: most of the time of a compilation goes into
# headers and into templates that each source has anew. So names in anonymous namespaces are unique
# in a target. OFF compiles each source alone, which is quicker after a change to one.
option(TERRACE_UNITY "Compile several sources of a target as one" ON)
set(TERRACE_UNITY_SOURCES 0 CACHE STRING "How many sources are compiled as one; 0: all of a target")
function(terrace_compile_together target)
  set_target_properties(${target} PROPERTIES UNITY_BUILD ${TERRACE_UNITY}
                        UNITY_BUILD_BATCH_SIZE ${TERRACE_UNITY_SOURCES})
  if(TERRACE_UNITY)  # GCC takes a source that another one includes for a header
    target_compile_options(${target} PRIVATE
      $<$<COMPILE_LANG_AND_ID:CXX,GNU>:-Wno-subobject-linkage>)
  endif()
  set_property(GLOBAL APPEND PROPERTY terrace_compiled_together ${target})
endfunction()

if(NOT TERRACE_SANITIZE)  # a sanitizer's reports need them
  set(TERRACE_NO_LINE_NUMBERS -g0)
endif()

# For code that takes longer to optimize than to run. _FORTIFY_SOURCE needs the optimizer.
function(terrace_unoptimized target)
  target_compile_options(${target} PRIVATE -O0 -U_FORTIFY_SOURCE ${TERRACE_NO_LINE_NUMBERS})
endfunction()

# For cold code: what no load or save runs, such as commands, configuration, control messages,
# maintenance and reports. GCC compiles -Og in 0.6 of the time of -O2, and as quickly as -O0.
function(terrace_cold target)
  if(TERRACE_SANITIZE)
    terrace_unoptimized(${target})
  else()
    target_compile_options(${target} PRIVATE -Og -g0)
  endif()
endfunction()

# terrace_library(storage SOURCES a.cc COLD_SOURCES b.cc DEPS terrace::base PRIVATE_DEPS ZLIB::ZLIB)
# A library with both kinds of sources has the cold ones in a second target, terrace_NAME_cold.
function(terrace_library name)
  cmake_parse_arguments(ARG "" "" "SOURCES;COLD_SOURCES;DEPS;PRIVATE_DEPS" ${ARGN})
  set(targets terrace_${name})
  add_library(terrace_${name} STATIC EXCLUDE_FROM_ALL ${ARG_SOURCES})  # for those who need it
  add_library(terrace::${name} ALIAS terrace_${name})
  if(ARG_SOURCES AND ARG_COLD_SOURCES)
    list(APPEND targets terrace_${name}_cold)
    add_library(terrace_${name}_cold OBJECT EXCLUDE_FROM_ALL)
    target_sources(terrace_${name} PRIVATE $<TARGET_OBJECTS:terrace_${name}_cold>)
  endif()
  foreach(target ${targets})
    target_include_directories(${target} PUBLIC ${PROJECT_SOURCE_DIR})
    target_link_libraries(${target} PUBLIC ${ARG_DEPS} PRIVATE ${ARG_PRIVATE_DEPS} terrace_warnings)
    terrace_compile_together(${target})
  endforeach()
  if(ARG_COLD_SOURCES)
    list(GET targets -1 cold)
    target_sources(${cold} PRIVATE ${ARG_COLD_SOURCES})
    terrace_cold(${cold})
  endif()
endfunction()

# All libraries that the target links, also through ours.
function(terrace_linked_libraries out target)
  set(left ${target})
  set(seen "")
  while(left)
    list(POP_FRONT left each)
    if(each MATCHES "^terrace" OR each STREQUAL target)
      get_property(libraries TARGET ${each} PROPERTY LINK_LIBRARIES)
      list(REMOVE_ITEM libraries "" ${seen})
      list(APPEND left ${libraries})
      list(APPEND seen ${libraries})
    endif()
  endwhile()
  set(${out} ${seen} PARENT_SCOPE)
endfunction()

# Of several copies of an inline function or a template, the linker takes the first. That must not be
# the copy of a cold source. Link options come before a program's own objects.
function(terrace_link_optimized_first program)
  terrace_linked_libraries(libraries ${program})
  list(FILTER libraries INCLUDE REGEX "^terrace(::|_proto_messages)")
  foreach(library ${libraries})
    get_property(options TARGET ${library} PROPERTY COMPILE_OPTIONS)
    if(NOT TERRACE_SANITIZE AND NOT -Og IN_LIST options)
      target_link_options(${program} PRIVATE $<TARGET_OBJECTS:${library}>)
    endif()
  endforeach()
endfunction()

# terrace_binary(terraced COLD_SOURCES main.cc DEPS terrace::node), or with SOURCES
function(terrace_binary name)
  cmake_parse_arguments(ARG "" "" "SOURCES;COLD_SOURCES;DEPS" ${ARGN})
  add_executable(${name} ${ARG_SOURCES} ${ARG_COLD_SOURCES})
  target_link_libraries(${name} PRIVATE ${ARG_DEPS} terrace_warnings)
  terrace_compile_together(${name})
  if(NOT ARG_SOURCES)
    terrace_cold(${name})
    cmake_language(EVAL CODE "cmake_language(DEFER DIRECTORY [[${PROJECT_SOURCE_DIR}]]
                                             CALL terrace_link_optimized_first ${name})")
  endif()
  if(TERRACE_THREAD_SANITIZER)  # no test that it builds starts one
    set_target_properties(${name} PROPERTIES EXCLUDE_FROM_ALL ON)
  endif()
endfunction()
