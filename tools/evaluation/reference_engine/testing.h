// Shared by the engine's tests: small models, an independent decoder in plain loops and double
// precision, and checkpoints on disk.
#pragma once
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "tools/evaluation/reference_engine/config.h"
#include "tools/evaluation/reference_engine/loaded_model.h"
#include "tools/evaluation/reference_engine/weights.h"

namespace terrace::testing {

/// A small model with grouped heads, biases and a separate output matrix.
ModelConfig tiny_config();
/// Weights that F16 and BF16 represent exactly: multiples of 1/128 below 2.
Weights coarse_weights(const ModelConfig& config, uint64_t seed);
/// tiny_config() with coarse_weights() and a tokenizer, for Engine::create().
LoadedModel tiny_model(uint64_t seed);
std::vector<uint32_t> random_tokens(const ModelConfig& config, uint32_t count, uint64_t seed);

/// The logits after each of `tokens`, computed without any KV cache, one position at a time.
std::vector<std::vector<double>> naive_logits(const ModelConfig& config, const Weights& weights,
                                              std::span<const uint32_t> tokens);

/// A new, empty directory. The destructor deletes it.
class TemporaryDirectory {
 public:
  TemporaryDirectory();
  ~TemporaryDirectory();
  TemporaryDirectory(const TemporaryDirectory&) = delete;
  TemporaryDirectory& operator=(const TemporaryDirectory&) = delete;
  const std::string& path() const { return path_; }
  void write(const std::string& name, const std::string& bytes) const;

 private:
  std::string path_;
};

/// The bytes of a safetensors file with `header` and `data`.
std::string safetensors_bytes(const std::string& header, const std::string& data);
std::string config_json(const ModelConfig& config);
/// The bytes of a safetensors file with the tensors of `slots`. `type` is F32, F16 or BF16 and must
/// represent the weights exactly.
std::string checkpoint_bytes(std::span<const TensorSlot> slots, const std::string& type);
}  // namespace terrace::testing
