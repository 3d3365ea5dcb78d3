// A model with its identity and tokenizer, read from a directory or built in.
#pragma once
#include <cstdint>
#include <string>
#include <vector>

#include "base/status.h"
#include "tools/evaluation/reference_engine/config.h"
#include "tools/evaluation/reference_engine/tokenizer.h"
#include "tools/evaluation/reference_engine/weights.h"

namespace terrace {

struct LoadedModel {
  ModelConfig config;
  Weights weights;
  ModelIdentity identity;
  ByteTokenizer tokenizer;
  std::vector<std::string> notes;  // messages that the user should see once
};

/// `directory` contains config.json and either model.safetensors or an index and its shards. Reads
/// every byte of the weights for their digest. kInvalidArgument: the vocabulary is too small for
/// byte tokens. Also returns the errors of load_config(), Checkpoint::open() and load_weights().
StatusOr<LoadedModel> load_model(const std::string& directory);
/// builtin_config() with random_weights(): the same model on every machine.
LoadedModel builtin_model(uint64_t seed);
/// The same for builtin_multi_head_config().
LoadedModel builtin_multi_head_model(uint64_t seed);
}  // namespace terrace
