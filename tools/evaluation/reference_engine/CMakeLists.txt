# The model and the engine, without a KV store.
terrace_library(reference_model
  SOURCES config.cc engine.cc kv_pool.cc loaded_model.cc model.cc ops.cc safetensors.cc
          tokenizer.cc weights.cc
  DEPS terrace::base terrace::layer_kv
  PRIVATE_DEPS PkgConfig::openblas nlohmann_json::nlohmann_json)

# Stores the engine's KV in a node.
terrace_library(reference_engine
  SOURCES input_store.cc kv_store.cc
  DEPS terrace::reference_model terrace::client)

# For tests: small models, an independent decoder to compare with, and checkpoints on disk.
terrace_library(reference_testing SOURCES testing.cc DEPS terrace::reference_model)
terrace_test(model_config_test DEPS terrace::reference_testing)
terrace_test(engine_test DEPS terrace::reference_testing)
terrace_test(model_test DEPS terrace::reference_testing)
terrace_test(decoder_ops_test DEPS terrace::reference_testing PkgConfig::openblas)
terrace_test(safetensors_test DEPS terrace::reference_testing)
# fake_client.cc replaces the SDK's Client at link time.
terrace_test(kv_store_test ALONE SOURCES fake_client.cc
             DEPS terrace::reference_testing terrace::reference_engine)
if(TARGET kv_store_test)
  # First, so that the linker takes no function of the standard library from the SDK's archive, and
  # the real Client with it.
  target_link_options(kv_store_test PRIVATE -lstdc++)
endif()
