// The weights of a decoder in float32, read from a checkpoint or generated from a seed.
#pragma once
#include <cstdint>
#include <string>
#include <vector>

#include "base/status.h"
#include "tools/evaluation/reference_engine/config.h"
#include "tools/evaluation/reference_engine/ops.h"
#include "tools/evaluation/reference_engine/safetensors.h"

namespace terrace {

/// Matrices are [outputs][inputs]. A bias that the model lacks is empty.
struct LayerWeights {
  FloatArray attention_norm, ffn_norm;
  FloatArray query, key, value, output;
  FloatArray query_bias, key_bias, value_bias, output_bias;
  FloatArray gate, up, down;
};

struct Weights {
  FloatArray embedding;  // [vocab][hidden]
  std::vector<LayerWeights> layers;
  FloatArray final_norm;
  FloatArray output;  // [vocab][hidden]; empty: same as `embedding`
};

/// One tensor of a model: its name in checkpoints, its shape and its destination.
struct TensorSlot {
  std::string name;
  std::vector<uint64_t> shape;
  FloatArray* into;
};
/// All tensors of a model with this configuration, in a fixed order. Resizes weights->layers.
std::vector<TensorSlot> slots_of(const ModelConfig& config, Weights* weights);

/// Returns the errors of Checkpoint::read(), which name the tensor.
StatusOr<Weights> load_weights(const Checkpoint& checkpoint, const ModelConfig& config);
/// The same weights on every machine for the same seed and configuration.
Weights random_weights(const ModelConfig& config, uint64_t seed);
}  // namespace terrace
