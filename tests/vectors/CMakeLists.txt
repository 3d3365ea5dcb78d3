# The store of the index service in this process, and the benchmark of the whole service.
terrace_test(index_files_test TIMEOUT_S 1800 DEPS terrace::index_store LABELS uninstrumented)
terrace_test(index_reference_test TIMEOUT_S 3600 DEPS terrace::index_store LABELS uninstrumented)
terrace_test(index_rules_test DEPS terrace::index_store LABELS uninstrumented)
terrace_test(index_search_test DEPS terrace::index_store LABELS uninstrumented)

# Not linked with the store: both define hnswlib's templates, and differently.
terrace_binary(index_bench
  SOURCES index_bench.cc library_alone.cc
  DEPS terrace_e2e terrace::cli_program terrace::evaluation_parts terrace::vector_math)
target_include_directories(index_bench SYSTEM PRIVATE ${TERRACE_HNSWLIB_INCLUDE})
if(TERRACE_SANITIZE)
  set_target_properties(index_bench PROPERTIES EXCLUDE_FROM_ALL ON)
endif()
