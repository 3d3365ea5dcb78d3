# Tests over RocksDB are "uninstrumented": Debian builds it without the thread sanitizer.
# A bucket needs libcurl and expat; without them the option is refused.
if(TERRACE_HAS_S3)
  set(s3_sources shared/s3/s3_client.cc shared/s3/s3_http.cc shared/s3/s3_medium.cc
      shared/s3/s3_multipart.cc shared/s3/s3_object.cc)
  set(s3_cold_sources shared/s3/s3_credential_source.cc shared/s3/s3_xml.cc)
  set(s3_libraries PkgConfig::libcurl PkgConfig::expat nlohmann_json::nlohmann_json)
else()
  set(s3_sources shared/s3/s3_absent.cc)
endif()
# The media: space, formats, the durable index, the device.
terrace_library(storage_media
  SOURCES allocator/extent_map.cc allocator/extent_map_resize.cc device/block_device.cc
          device/batched_io.cc
          device/data_file.cc device/data_file_io.cc device/disk_device.cc format/object_format.cc
          format/object_hints.cc format/object_layout.cc format/retention_record.cc index/metadata_db.cc
          index/metadata_log.cc index/metadata_log_copy.cc
          index/metadata_row.cc index/metadata_store.cc shared/medium/file_calls.cc
          shared/medium/shared_directory.cc shared/medium/shared_medium.cc shared/medium/shared_names.cc
          shared/medium/shared_object.cc shared/s3/s3_sign.cc ${s3_sources}
          shared/segments/manifest.cc shared/segments/range_reads.cc
          shared/segments/aligned_reads.cc
          shared/segments/segment_catalog.cc shared/segments/segment_files.cc
          shared/segments/segment_format.cc
  COLD_SOURCES device/data_directory.cc device/data_file_resize.cc device/device_files.cc
          device/device_list.cc device/discard_thread.cc index/namespace_file.cc
          shared/medium/s3_metrics.cc shared/medium/shared_lease.cc shared/medium/shared_owners.cc
          shared/passes/segment_survey.cc shared/passes/shared_erase.cc shared/passes/shared_purge.cc
          shared/segments/eviction_order.cc shared/segments/manifest_files.cc
          shared/passes/shared_sweep_pass.cc shared/passes/shared_verify.cc shared/s3/s3_config.cc
          ${s3_cold_sources}
  DEPS terrace::base
  PRIVATE_DEPS RocksDB::rocksdb-shared ${s3_libraries})
terrace_test(device/block_device_test DEPS terrace::storage_media)
terrace_test(device/data_file_test DEPS terrace::storage_media)
terrace_test(device/device_files_test DEPS terrace::storage_media)
terrace_test(device/device_list_test DEPS terrace::storage_media)
terrace_test(device/discard_thread_test DEPS terrace::storage_media)
terrace_test(allocator/extent_map_test DEPS terrace::storage_media LABELS one_thread)
terrace_test(index/metadata_log_test DEPS terrace::storage_media terrace::sim RocksDB::rocksdb-shared
             LABELS uninstrumented thorough)
terrace_test(index/metadata_row_test DEPS terrace::storage_media)
terrace_test(index/metadata_store_test DEPS terrace::storage_media terrace::sim RocksDB::rocksdb-shared
             LABELS uninstrumented)
terrace_test(index/namespace_file_test DEPS terrace::storage_media)
terrace_test(format/object_format_test DEPS terrace::storage_media)
terrace_test(format/object_hints_test DEPS terrace::storage_media)
terrace_test(format/retention_record_test DEPS terrace::storage_media)
terrace_test(shared/s3/s3_config_test DEPS terrace::storage_media)
terrace_test(shared/s3/s3_sign_test DEPS terrace::storage_media)
if(TERRACE_HAS_S3)
  terrace_test(shared/s3/s3_credential_source_test DEPS terrace::storage_media)
  terrace_test(shared/s3/s3_http_test DEPS terrace::storage_media)
  terrace_test(shared/s3/s3_xml_test DEPS terrace::storage_media)
endif()
terrace_test(shared/medium/shared_directory_test DEPS terrace::storage_media)
terrace_test(shared/medium/shared_lease_test DEPS terrace::storage_media)
terrace_test(shared/passes/shared_purge_test DEPS terrace::storage_media)
terrace_test(shared/passes/shared_sweep_pass_test DEPS terrace::storage_media)
terrace_test(shared/passes/shared_verify_test DEPS terrace::storage_media)
foreach(test aligned_reads_test manifest_test segment_order_test segment_catalog_test
             segment_format_test)
  terrace_test(shared/segments/${test} DEPS terrace::storage_media LABELS one_thread)
endforeach()
terrace_test(device/disk_device_test DEPS terrace::storage_media)

# Who leaves, and what is worth keeping: also for the simulator.
terrace_library(storage_policy
  SOURCES policy/end_lists.cc
          policy/learned/document_detector.cc
          policy/learned/gap_table.cc policy/learned/known_blocks.cc
          policy/learned/learned_parameters.cc policy/learned/popularity_model.cc
          policy/learned/ratio_curve.cc policy/learned/request_features.cc
          policy/learned/return_model.cc policy/learned/reuse_learner.cc
          policy/guard/name_table.cc policy/guard/policy_guard.cc policy/guard/shadow_caches.cc
          policy/guard/shadow_feed.cc policy/guard/shadow_learned.cc policy/guard/shadow_lru.cc
          policy/prefix_policy.cc policy/requests/prefix_policy_requests.cc
          policy/policy_kind.cc policy/prefix_tree.cc
          policy/prompt_units.cc policy/prompt_units_gaps.cc
          policy/requested_units.cc policy/segments.cc
          policy/reuse_model.cc policy/reuse_stats.cc policy/use_records.cc policy/victim_walk.cc
          policy/write_budget.cc policy/guard/write_filter.cc
  DEPS terrace::base)
terrace_test(policy/guard/write_filter_test DEPS terrace::storage_policy LABELS one_thread)
terrace_test(policy/learned/reuse_learner_test OPTIMIZED DEPS terrace::storage_policy
             LABELS one_thread)
terrace_test(policy/learned/popularity_model_test OPTIMIZED DEPS terrace::storage_policy
             LABELS one_thread)
terrace_test(policy/guard/policy_guard_test UNSANITIZED DEPS terrace::tier_sim LABELS extended)
terrace_test(policy/guard/shadow_caches_test OPTIMIZED DEPS terrace::tier_sim LABELS one_thread)
foreach(test guard/name_table_test guard/shadow_feed_test prompt_units_test whole_prompts_test
             learned_policy_test policy_test quota_plan_test reuse_model_test reuse_stats_test
             value_policy_stats_test value_policy_test write_budget_test)
  terrace_test(policy/${test} DEPS terrace::storage_policy LABELS one_thread)
endforeach()

# The tiers, on top of the media.
terrace_library(storage
  SOURCES chunk_store.cc store.cc catalog/object_catalog.cc catalog/object_io.cc
          catalog/object_catalog_spares.cc
          catalog/object_reachable.cc catalog/purge_guard.cc catalog/tier_prices.cc dram/arena.cc
          dram/arena_evictable.cc dram/arena_memory.cc dram/arena_overwriting.cc
          dram/arena_recovery.cc
          dram/arena_slab_ownership.cc dram/arena_space.cc dram/hold_queue.cc dram/slab.cc
          dram/slab_retention.cc dram/slab_walk.cc dram/slab_worker.cc format/slab_format.cc
          hbm/hbm_tier.cc hbm/hbm_transfers.cc index/index.cc nvme/device_queue.cc
          nvme/device_selection.cc nvme/nvme_tier.cc nvme/staging.cc nvme/nvme_status.cc
          nvme/nvme_trim.cc nvme/nvme_turnover.cc placement/eviction_guard.cc placement/evictor.cc
          placement/first_use_verifier.cc placement/namespace_quota.cc placement/nvme_write_admission.cc
          placement/nvme_writer.cc placement/promoter.cc placement/reclaimer.cc placement/relocator.cc
          publishing/growing_prompts.cc placement/segment_devices.cc placement/spare_copies.cc
          placement/whole_read.cc placement/checkpoints.cc placement/retention_table.cc
          publishing/publish_pass.cc
          publishing/shared_publisher.cc publishing/shared_write_back.cc placement/slab_balancer.cc
          placement/slab_registry.cc placement/write_back.cc recovery/nvme_recovery.cc
          recovery/dram_recovery.cc requests/kept_objects.cc requests/object_lookup.cc
          requests/object_reads.cc requests/object_removal.cc requests/prefetcher.cc requests/puts.cc
          requests/read_promotion.cc requests/reader_group.cc requests/shared_loader.cc
          requests/space_queue.cc
          requests/staged_read.cc requests/transient_copies.cc shared/shared_copies.cc
          shared/manifest_reader.cc shared/segment_writer.cc shared/shared_tier.cc shared/single_flight.cc
          shared/medium/shared_calls.cc shared/medium/shared_set.cc types/removal_log.cc
  COLD_SOURCES fsck/fsck.cc fsck/fsck_disks.cc maintenance/dram_resizer.cc maintenance/explain.cc
          maintenance/index_pass.cc maintenance/memory_check.cc maintenance/nvme_resizer.cc
          maintenance/object_admin.cc maintenance/reuse_stats_file.cc
          maintenance/reuse_stats_recorder.cc maintenance/scrubber.cc maintenance/store_admin.cc
          maintenance/overwriter.cc maintenance/purger.cc maintenance/trimmer.cc nvme/nvme_resize.cc
          shared/manifest_writer.cc shared/object_file_listing.cc shared/shared_eraser.cc
          shared/shared_sweeper.cc shared/shared_verifier.cc types/store_config.cc
          types/store_metrics.cc
  DEPS terrace::base terrace::kernels terrace::storage_media terrace::storage_policy)
terrace_test(dram/arena_fill_test DEPS terrace::storage)
terrace_test(dram/arena_resize_test DEPS terrace::storage)
terrace_test(dram/arena_test DEPS terrace::storage)
terrace_test(dram/hold_queue_test DEPS terrace::storage)
terrace_test(types/removal_log_test DEPS terrace::storage)
terrace_test(nvme/device_selection_test DEPS terrace::storage)
terrace_test(index/index_test DEPS terrace::storage LABELS one_thread)
terrace_test(shared/medium/shared_set_test DEPS terrace::storage)
terrace_test(publishing/growing_prompts_test DEPS terrace::storage LABELS one_thread)
terrace_test(nvme/staging_test DEPS terrace::storage)
terrace_test(requests/kept_objects_test DEPS terrace::storage terrace::sim LABELS uninstrumented)
terrace_test(requests/reader_group_test DEPS terrace::storage terrace::sim LABELS uninstrumented)
terrace_test(maintenance/memory_check_test DEPS terrace::storage)
terrace_test(maintenance/reuse_stats_file_test DEPS terrace::storage)
