terrace_library(vector_math SOURCES vector_math.cc DEPS terrace::base)
terrace_library(index_store
  SOURCES binary_index.cc catalog.cc centroids.cc editor.cc entry.cc graph_index.cc index_store.cc
          indexer.cc journal.cc record_file.cc records.cc removals.cc request_checks.cc scope.cc
          snapshot.cc
  DEPS terrace::base terrace::proto terrace::vector_math)
target_include_directories(terrace_index_store SYSTEM PRIVATE ${TERRACE_HNSWLIB_INCLUDE})
