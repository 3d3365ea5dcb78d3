// A decoder of the Llama family: RMSNorm, RoPE, grouped-query attention over paged KV, SwiGLU, in
// float32.
//
// Determinism: the result of a step depends only on its tokens, its start and the KV before it. It
// does not depend on the blocks that hold this KV or on earlier steps. It does depend on the number
// of tokens in the step, because the matrix product rounds differently for another number of rows.
// So the engine always splits a prompt at the same positions (engine.h). Thread-confined.
#pragma once
#include <cstdint>
#include <memory>
#include <span>
#include <string>

#include "base/status.h"
#include "tools/evaluation/reference_engine/config.h"
#include "tools/evaluation/reference_engine/kv_pool.h"
#include "tools/evaluation/reference_engine/weights.h"

namespace terrace {

/// Receives calls around the layers of a step. The defaults do nothing.
class StepObserver {
 public:
  virtual ~StepObserver() = default;
  /// The step is about to read the KV of all earlier tokens in this layer, so the observer must
  /// wait for it here. An error ends the step, and run() returns it.
  virtual Status before_attention(uint32_t) { return ok_status(); }
  /// The KV of the step's tokens in this layer is complete, and its inputs if the pool has planes
  /// for them.
  virtual void after_layer(uint32_t) {}
};

struct Step {
  std::span<const uint32_t> tokens;
  uint32_t start = 0;  // the position of tokens[0]
  StepObserver* observer = nullptr;
};

class Model {
 public:
  struct Limits {
    uint32_t step_tokens = 256;  // most tokens in one step
    uint32_t context = 8192;     // most tokens in a sequence; at most the model's own limit
  };
  /// kInvalidArgument: the configuration or the limits are invalid.
  static StatusOr<std::unique_ptr<Model>> create(const ModelConfig& config, Weights weights,
                                                 const Limits& limits);
  ~Model();

  /// Computes the KV of step.tokens into `sequence`. Unless `logits` is empty, it must have
  /// config().vocab floats and receives the logits after the last token. kInvalidArgument: a token
  /// is outside the vocabulary, the step or the context exceeds its limit, or the sequence is too
  /// short. Also returns the observer's error; then the KV of the step's tokens is undefined.
  Status run(const Step& step, const Sequence& sequence, std::span<float> logits);

  /// Computes K and V of `tokens` tokens from `start` on in `layer`, from the layer's inputs in
  /// `sequence`, whose pool must have planes for them. With the start and the number of tokens of
  /// the step that computed these inputs, K and V have the same bits as in that step. May be called
  /// by an observer before attention. kInvalidArgument: as run().
  Status compute_kv(uint32_t layer, uint32_t start, uint32_t tokens, const Sequence& sequence);

  const ModelConfig& config() const { return config_; }
  const Limits& limits() const { return limits_; }

 private:
  struct Scratch;
  struct Rows {  // the tokens of a step
    uint32_t start;
    uint32_t count;
  };
  Model(const ModelConfig& config, Weights weights, const Limits& limits);
  Status check(const Step& step, const Sequence& sequence, std::span<float> logits) const;
  Status check_range(uint32_t start, uint64_t tokens, const Sequence& sequence) const;
  void project_query(const Step& step, const LayerWeights& weights);
  void project_kv(const float* inputs, const Rows& rows, uint32_t layer, const Sequence& sequence);
  void attend(const Step& step, uint32_t layer, const Sequence& sequence);
  void feed_forward(const LayerWeights& weights, uint32_t rows);
  void compute_logits(uint32_t rows, std::span<float> logits);

  const ModelConfig config_;
  const Limits limits_;
  const Weights weights_;
  const std::unique_ptr<Scratch> scratch_;
};
}  // namespace terrace
