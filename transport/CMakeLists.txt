# Without the headers of libibverbs, RdmaTransport::create() returns an error.
if(ibverbs_FOUND)
  set(rdma_sources rdma/rdma_address.cc rdma/rdma_device.cc rdma/rdma_grants.cc rdma/rdma_peer.cc
      rdma/rdma_peer_failover.cc rdma/rdma_peer_paths.cc rdma/rdma_queue_pair.cc rdma/rdma_router.cc
      rdma/rdma_transfers.cc rdma/rdma_transfers_post.cc
      rdma/rdma_drain.cc rdma/rdma_transport.cc rdma/verbs.cc)
else()
  set(rdma_sources rdma/rdma_unavailable.cc)
endif()
terrace_library(transport
  SOURCES transport.cc transport_set.cc
          frames/frame_receiver.cc frames/region_table.cc frames/run_sums.cc frames/shm_format.cc
          frames/socket_address.cc frames/transfer_check.cc frames/wire_format.cc
          options/transport_options.cc
          rdma/ports/port_choice.cc rdma/ports/port_pairing.cc
          rdma/rdma_loopback.cc rdma/rdma_memory.cc rdma/rdma_stream.cc rdma/rdma_wire.cc
          shm/shm_connection.cc shm/shm_copier.cc shm/shm_listener.cc shm/shm_memory.cc
          shm/shm_peer.cc shm/shm_peer_receive.cc shm/shm_transport.cc
          tcp/socket_request.cc tcp/tcp_connection.cc
          tcp/tcp_listener.cc tcp/tcp_peer.cc tcp/tcp_peer_open.cc tcp/tcp_peer_receive.cc
          tcp/tcp_send_queue.cc tcp/tcp_transport.cc tls/tls_credentials.cc tls/tls_stream.cc ${rdma_sources}
  DEPS terrace::base
  PRIVATE_DEPS OpenSSL::SSL ${CMAKE_DL_LIBS})
if(ibverbs_FOUND)
  target_include_directories(terrace_transport SYSTEM PUBLIC ${ibverbs_INCLUDE_DIRS})
  terrace_test(rdma/verbs_test DEPS terrace::transport)
endif()
terrace_test(frames/frame_receiver_test DEPS terrace::transport)
terrace_test(options/transport_options_test DEPS terrace::transport)
terrace_test(rdma/ports/port_choice_test DEPS terrace::transport)
terrace_test(rdma/ports/port_pairing_test DEPS terrace::transport)
terrace_test(rdma/rdma_memory_test DEPS terrace::transport)
terrace_test(rdma/rdma_wire_test DEPS terrace::transport)
terrace_test(frames/run_sums_test DEPS terrace::transport)
terrace_test(frames/region_table_test DEPS terrace::transport)
terrace_test(frames/shm_format_test DEPS terrace::transport)
terrace_test(shm/shm_copier_test DEPS terrace::transport)
terrace_test(shm/shm_reset_test DEPS terrace::transport)
terrace_test(shm/shm_transport_test DEPS terrace::transport)
terrace_test(tcp/tcp_on_demand_test DEPS terrace::transport)
terrace_test(tcp/tcp_send_queue_test DEPS terrace::transport)
terrace_test(tcp/tcp_transport_test DEPS terrace::transport)
terrace_test(tls/tls_stream_test DEPS terrace::transport)
terrace_test(frames/wire_format_test DEPS terrace::transport)
