set(TERRACE_TEST_KIND crash)
terrace_library(crash_run SOURCES crash_run.cc DEPS terrace::storage terrace::sim
                $<TARGET_NAME_IF_EXISTS:GTest::gtest>)
if(TERRACE_SANITIZE)
  target_compile_definitions(terrace_crash_run PRIVATE TERRACE_SANITIZED)
endif()
terrace_test(crash_test DEPS terrace::crash_run SHARDS 4 TIMEOUT_S 900 LABELS uninstrumented)
terrace_test(metadata_crash_test DEPS terrace::crash_run SHARDS 2 LABELS uninstrumented)
terrace_test(resize_crash_test DEPS terrace::crash_run SHARDS 4 TIMEOUT_S 900 LABELS uninstrumented)
terrace_test(crash_slow_test DEPS terrace::crash_run SHARDS 4 LABELS slow TIMEOUT_S 1800)
terrace_test(warm_crash_test DEPS terrace::crash_run SHARDS 4 TIMEOUT_S 900 LABELS uninstrumented)
# It checks the order of the stores in the optimized program.
terrace_test(every_instruction_test UNSANITIZED SHARDS 4 TIMEOUT_S 900 DEPS terrace::storage
             LABELS extended)
