terrace_library(client
  SOURCES copies/background_copier.cc documents.cc coded/chunk_codec.cc coded/planes.cc
          memory/checksum_job.cc memory/device_memory.cc memory/item_fragments.cc memory/redirection.cc
          memory/memory_registration.cc memory/delivery_check.cc memory/regions.cc memory/view_reply.cc
          memory/views.cc core/client.cc core/estimate.cc submit/client_loop.cc submit/submitter.cc
          submit/search_parts.cc submit/transfer_items.cc ops/checksum_thread.cc ops/client_op.cc ops/completions.cc ops/describe_op.cc
          ops/fetch_op.cc ops/lookup_op.cc ops/node_grants.cc ops/operations.cc ops/put_credits.cc
          ops/put_op.cc ops/request_op.cc ops/single_flight_op.cc ops/view_op.cc routing/chunk_infos.cc
          routing/prompt_runs.cc routing/routed_chunks.cc routing/cluster_search.cc routing/join.cc
          routing/chunk_question.cc routing/earlier_turns.cc routing/search_part.cc
          routing/checkpoint_parts.cc routing/lookup_searches.cc routing/prefix_copies.cc
          routing/key_places.cc routing/routed_erase.cc routing/routed_lookup.cc routing/routed_op.cc
          routing/routed_put.cc routing/routed_read.cc routing/routed_transfer.cc plan/load_schedule.cc
          plan/plan_text.cc plan/planner.cc plan/prefill_time.cc plan/rates.cc planned/choose_plan.cc
          planned/planned_blocks.cc planned/planned_load.cc planned/schedule_driver.cc
          pool/block_loader.cc pool/block_map.cc pool/block_saver.cc pool/acquire.cc pool/place.cc
          pool/resolve.cc pool/copy_queue.cc pool/object_puts.cc pool/load_progress.cc
          pool/open_device.cc pool/pool_thread.cc pool/pool_transfers.cc pool/device_checksums.cc
          pool/gpu_direct.cc named/named_batches.cc
          named/named_positions.cc pool/run_batches.cc pool/slot_ring.cc
          pool/view_mappings.cc
          ranked/blocking_call.cc ranked/page_bounds.cc ranked/rank_layout.cc ranked/tables.cc
          session/fork_check.cc session/lease_ids.cc session/node_set.cc session/session.cc
          session/namespaces.cc session/node_links.cc
  COLD_SOURCES config.cc endpoints.cc transport_config.cc copies/copier.cc copies/hand_over.cc
          copies/prompt_tree.cc index/index.cc index/index_services.cc
          core/event_reader.cc core/open_namespace.cc
          plan/saved_rates.cc ranked/profile_format.cc ranked/profiles.cc session/access.cc
          session/grpc_channel.cc session/grpc_control.cc session/worker.cc
  DEPS terrace::base terrace::proto terrace::transport terrace::kernels terrace::engine_device)
# Tests of engines link these without the Client (tools/evaluation/reference_engine/fake_client.h).
set_source_files_properties(plan/load_schedule.cc plan/prefill_time.cc planned/planned_load.cc
                            planned/choose_plan.cc planned/schedule_driver.cc
                            PROPERTIES SKIP_UNITY_BUILD_INCLUSION ON)
# The C interface. cmake/shared_library.cmake makes libterrace.so of it.
terrace_library(capi
  SOURCES capi/blocks.cc capi/client.cc capi/documents.cc capi/estimate.cc capi/events.cc
          capi/hot_cold.cc capi/index.cc capi/kernels.cc capi/named.cc capi/operations.cc
          capi/planned.cc capi/ranked.cc capi/results.cc
  DEPS terrace::client)
terrace_test(coded/chunk_codec_test DEPS terrace::client)
terrace_test(copies/prompt_tree_test DEPS terrace::client)
terrace_test(ops/completions_test DEPS terrace::client)
terrace_test(memory/redirection_test DEPS terrace::client)
terrace_test(session/frame_sizer_test DEPS terrace::client)
terrace_test(memory/delivery_check_test DEPS terrace::client)
terrace_test(memory/device_memory_test DEPS terrace::client)
terrace_test(ops/fetch_frames_test DEPS terrace::client)
terrace_test(memory/item_fragments_test DEPS terrace::client)
terrace_test(routing/chunk_infos_test DEPS terrace::client)
terrace_test(routing/earlier_turns_test DEPS terrace::client)
terrace_test(routing/join_test DEPS terrace::client)
terrace_test(session/lease_ids_test DEPS terrace::client)
terrace_test(memory/memory_registration_test DEPS terrace::client)
terrace_test(plan/load_schedule_test DEPS terrace::client OPTIMIZED)
terrace_test(plan/planner_test DEPS terrace::client OPTIMIZED)
terrace_test(ranked/rank_layout_test DEPS terrace::client)
terrace_test(plan/rates_test DEPS terrace::client)
terrace_test(plan/ring_shares_test DEPS terrace::client)
terrace_test(plan/saved_rates_test DEPS terrace::client)
terrace_test(config_test DEPS terrace::client LABELS uninstrumented)
terrace_test(memory/view_reply_test DEPS terrace::client)
terrace_test(memory/views_test DEPS terrace::client)
# A node and its control service in the test's own process.
terrace_library(fake_node
  COLD_SOURCES testing/fake_control.cc testing/fake_node.cc testing/fake_requests.cc
  DEPS terrace::client)
terrace_test(client_test DEPS terrace::fake_node)
terrace_test(estimate_test DEPS terrace::fake_node)
terrace_test(document_keys_test DEPS terrace::fake_node)
terrace_test(planned/planned_blocks_test DEPS terrace::fake_node)
terrace_test(planned/planned_inputs_test DEPS terrace::fake_node)
terrace_test(planned/planned_load_test DEPS terrace::fake_node)
terrace_test(pool/pool_test DEPS terrace::fake_node)
terrace_test(client_life_test DEPS terrace::fake_node)
# It holds threads in a signal handler and replaces pthread_create, which TSan has replaced too.
terrace_test(client_limits_test DEPS terrace::fake_node LABELS uninstrumented)
terrace_test(routing/prompt_routing_test DEPS terrace::fake_node)
terrace_test(multi_node_test DEPS terrace::fake_node)
terrace_test(multi_node_life_test DEPS terrace::fake_node)
terrace_test(capi/capi_test DEPS terrace::capi terrace::fake_node)
