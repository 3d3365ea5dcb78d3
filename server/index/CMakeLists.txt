add_subdirectory(store)
terrace_library(index_service
  COLD_SOURCES index_metrics.cc index_service.cc
  DEPS terrace::base terrace::proto terrace::service terrace::index_store)
terrace_binary(terrace-index COLD_SOURCES main.cc index_config.cc index_server.cc
               DEPS terrace::index_service)
