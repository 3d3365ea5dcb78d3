terrace_library(codec SOURCES avx2.cc avx512.cc fp8.cc neon.cc scalar.cc split.cc tiles.cc)
# Each compiles the same templates for its own instructions.
set_source_files_properties(avx2.cc avx512.cc PROPERTIES SKIP_UNITY_BUILD_INCLUSION ON)
if(NOT TERRACE_SANITIZE)  # GCC keeps a row in registers only if it unrolls the loops over it
  target_compile_options(terrace_codec PRIVATE -O3)
endif()
terrace_test(fp8_test OPTIMIZED DEPS terrace::codec LABELS one_thread)
terrace_test(split_test OPTIMIZED DEPS terrace::codec LABELS one_thread)

terrace_binary(split_bench SOURCES split_bench.cc DEPS terrace::codec)
if(TERRACE_SANITIZE)
  set_target_properties(split_bench PROPERTIES EXCLUDE_FROM_ALL ON)
endif()
