terrace_library(sim
  SOURCES sim_device.cc sim_disk.cc sim_env.cc sim_files.cc
  DEPS terrace::storage_media
  PRIVATE_DEPS RocksDB::rocksdb-shared)
terrace_test(cluster_faults_test ALONE OPTIMIZED SOURCES cluster_world.cc DEPS terrace::cluster
             LABELS one_thread TIMEOUT_S 1800)
# Under ASan a seed takes about a second, and a long run has 2,000.
terrace_test(purge_faults_test ALONE OPTIMIZED DEPS terrace::cluster LABELS one_thread
             TIMEOUT_S 5400)
