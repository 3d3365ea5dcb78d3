if(TERRACE_THREAD_SANITIZER)
  add_compile_definitions(TERRACE_THREAD_SANITIZER)
endif()
set(transport_contract
    transport_basic_contract.cc transport_quiesce_contract.cc transport_stress_contract.cc)
terrace_test(device_contract_test ON_EPOLL DEPS terrace::sim)
terrace_test(shared_medium_contract_test SOURCES shared_medium_contract.cc DEPS terrace::storage_media)
terrace_test(tier_contract_test DEPS terrace::storage terrace::sim LABELS uninstrumented)
terrace_test(transport_contract_test SOURCES ${transport_contract}
             OPTIMIZED ON_EPOLL DEPS terrace::transport SHARDS 4 TIMEOUT_S 900)
if(ibverbs_FOUND)
  target_sources(contract_optimized_tests PRIVATE transport_simulated_rdma.cc)
  target_link_libraries(contract_optimized_tests PRIVATE terrace_simulated_cards)
endif()
# Needs an RDMA device; tools/check-rdma runs it in a virtual machine that has one.
terrace_test(transport_rdma_contract_test SOURCES ${transport_contract}
             DEPS terrace::transport LABELS rdma TIMEOUT_S 900)
