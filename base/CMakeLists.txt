terrace_library(base
  SOURCES chunk_key.cc clock.cc digest.cc geometry.cc host_port.cc identity.cc prefix_rule.cc rendezvous.cc system/salted_names.cc
          purge/purge_log.cc purge/purge_rules.cc
          retention.cc status.cc version.cc
          crc32c/choice.cc crc32c/fold128.cc crc32c/fold256.cc crc32c/fold512.cc crc32c/fold_arm.cc
          crc32c/isal.cc crc32c/store_choice.cc crc32c/variants.cc
          loop/backend.cc loop/epoll.cc loop/file_threads.cc loop/io_threads.cc loop/loop.cc
          loop/mailbox.cc loop/ring.cc
          loop/workers.cc
          system/buffer.cc system/copy_crc32c.cc system/cpu.cc system/crc32c.cc
          kernel/control_groups.cc
          system/directory_lock.cc system/durable_file.cc system/host.cc hosts/hosts_file.cc
          system/log.cc system/machine_memory.cc system/memory_file.cc system/prng.cc
          system/text_file.cc system/token_file.cc
          text/nearest.cc text/printable.cc text/quantity.cc text/text_decoder.cc text/utf8.cc
  DEPS Threads::Threads
  PRIVATE_DEPS spdlog::spdlog OpenSSL::Crypto PkgConfig::uring PkgConfig::isal)
set_property(SOURCE version.cc PROPERTY COMPILE_DEFINITIONS TERRACE_VERSION="${PROJECT_VERSION}")
terrace_test(system/buffer_test DEPS terrace::base)
terrace_test(bytes_test DEPS terrace::base)
terrace_test(kernel/control_groups_test DEPS terrace::base)
terrace_test(system/copy_crc32c_test DEPS terrace::base)
terrace_test(crc32c/variants_test DEPS terrace::base)
terrace_test(system/cpu_test DEPS terrace::base)
terrace_test(system/crc32c_test DEPS terrace::base)
terrace_test(geometry_test DEPS terrace::base)
terrace_test(host_port_test DEPS terrace::base)
terrace_test(identity_test DEPS terrace::base)
terrace_test(system/log_test DEPS terrace::base)
terrace_test(loop/io_threads_test DEPS terrace::base)
terrace_test(loop/loop_io_test DEPS terrace::base)
terrace_test(loop/loop_test DEPS terrace::base)
terrace_test(system/machine_memory_test DEPS terrace::base)
terrace_test(prefix_rule_test DEPS terrace::base)
terrace_test(purge/purge_test DEPS terrace::base)
terrace_test(hosts/hosts_file_test DEPS terrace::base)
terrace_test(rendezvous_test DEPS terrace::base)
terrace_test(loop/ring_test DEPS terrace::base PkgConfig::uring)
terrace_test(status_test DEPS terrace::base)
terrace_test(system/token_file_test DEPS terrace::base)
terrace_test(loop/workers_test DEPS terrace::base)
terrace_test(text/ascii_test DEPS terrace::base)
terrace_test(text/nearest_test DEPS terrace::base)
terrace_test(text/printable_test DEPS terrace::base)
terrace_test(text/quantity_test DEPS terrace::base)
terrace_test(text/text_decoder_test DEPS terrace::base)
