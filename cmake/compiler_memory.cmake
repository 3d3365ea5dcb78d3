# How much memory a compiler takes, and how many compilers run at once.
#
# After its first garbage collection GCC is a quarter slower, and has saved only a tenth of its
# memory. So it collects only at a size that no unit reaches. The largest unit takes 2.2 GiB.
set(collect_at_mib 3072)
set(compiler_mib 2560)

cmake_host_system_information(RESULT compilers QUERY NUMBER_OF_LOGICAL_CORES)
cmake_host_system_information(RESULT memory_mib QUERY TOTAL_PHYSICAL_MEMORY)
foreach(of_container /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes)
  if(EXISTS ${of_container})
    file(STRINGS ${of_container} bytes REGEX "^[0-9]+$" LENGTH_MAXIMUM 20)
    if(bytes)
      math(EXPR limit_mib "${bytes} >> 20")
      if(limit_mib LESS memory_mib)
        set(memory_mib ${limit_mib})
      endif()
    endif()
  endif()
endforeach()

math(EXPR with_memory "${memory_mib} / ${compiler_mib}")
if(with_memory LESS 1 OR NOT CMAKE_GENERATOR MATCHES Ninja)  # make has no job pools
  set(collect_at_mib 512)
  set(with_memory 1)
endif()
if(with_memory LESS compilers OR compilers LESS 1)
  set(compilers ${with_memory})
endif()
set_property(GLOBAL APPEND PROPERTY JOB_POOLS compilers=${compilers})
set(CMAKE_JOB_POOL_COMPILE compilers)
math(EXPR collect_at_kib "${collect_at_mib} * 1024")
add_compile_options($<$<COMPILE_LANG_AND_ID:CXX,GNU>:--param=ggc-min-heapsize=${collect_at_kib}>)
