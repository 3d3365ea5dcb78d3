terrace_library(trace
  SOURCES byte_sink.cc byte_source.cc gzip_source.cc json_format.cc kvt_format.cc line_reader.cc
          loaded_trace.cc record_reader.cc session_format.cc trace_conventions.cc trace_generator.cc
          trace_reader.cc trace_record.cc trace_statistics.cc trace_writer.cc
  DEPS terrace::base
  PRIVATE_DEPS PkgConfig::libzstd ZLIB::ZLIB nlohmann_json::nlohmann_json)
terrace_test(trace_writer_test DEPS terrace::trace LABELS one_thread)
terrace_test(trace_test DEPS terrace::trace PkgConfig::libzstd ZLIB::ZLIB LABELS one_thread)
terrace_test(trace_reader_test DEPS terrace::trace LABELS one_thread)
