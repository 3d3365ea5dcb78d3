# These need an RDMA device; tools/check-rdma runs them in a virtual machine that has some.
if(ibverbs_FOUND)
  terrace_test(rdma_transport_test DEPS terrace::transport PkgConfig::ibverbs LABELS rdma)
  terrace_test(rdma_faults_test SOURCES rdma_device_test.cc rdma_paths_test.cc
               DEPS terrace::transport PkgConfig::ibverbs LABELS rdma timed)
  terrace_test(rdma_blocks_test DEPS terrace_e2e LABELS rdma uninstrumented)
  terrace_test(rdma_io_threads_test DEPS terrace_e2e LABELS rdma uninstrumented)
  if(TERRACE_NVCC)
    terrace_test(rdma_gpu_test DEPS cuda_stand_in terrace_e2e LABELS rdma)
  endif()
endif()

# These need none.
if(ibverbs_FOUND)
  add_library(terrace_simulated_cards STATIC EXCLUDE_FROM_ALL simulated_cards.cc)
  target_link_libraries(terrace_simulated_cards PUBLIC terrace::transport PRIVATE terrace_warnings)
  terrace_test(simulated_transport_test DEPS terrace_simulated_cards PkgConfig::ibverbs)
  if(TERRACE_NVCC)
    set(TERRACE_TEST_KIND system)
    terrace_test(simulated_host_test ALONE LABELS uninstrumented
                 DEPS terrace_simulated_cards cuda_stand_in terrace_e2e terrace::node)
  endif()
endif()
