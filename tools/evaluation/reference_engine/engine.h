// Answers prompts: loads stored KV, computes the rest, and generates tokens greedily.
// Thread-confined.
//
// The engine always computes a prompt in steps of tokens_per_chunk tokens; the last step may be
// shorter. A loaded chunk replaces exactly one step, so a warm answer has the same logits as a cold
// one, bit by bit. The last step is always computed, because it gives the logits.
#pragma once
#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/identity.h"
#include "base/status.h"
#include "tools/evaluation/reference_engine/kv_pool.h"
#include "tools/evaluation/reference_engine/loaded_model.h"
#include "tools/evaluation/reference_engine/model.h"
#include "tools/evaluation/reference_engine/prefix_store.h"

namespace terrace {

struct EngineOptions {
  uint32_t tokens_per_chunk = 256;  // a multiple of KvPool::kBlockTokens
  uint32_t context = 8192;          // tokens of a prompt with its answer; also the KV pool's size
  /// Keep the inputs of the layers, so that a store can save them, and a planned load can bring
  /// them in place of KV. For multi-head models, because only their inputs are smaller than KV.
  bool layer_inputs = false;
};

struct AnswerOptions {
  uint32_t new_tokens_max = 0;   // 0: only the logits
  PrefixStore* store = nullptr;  // null: compute everything
  bool load = true;              // load stored chunks
  bool save = false;             // save computed chunks
  /// Load or compute, whichever is ready first: the engine computes the front of the prompt while
  /// the store loads its back (client/planned_load.h). Answer::load.plan tells what was done.
  bool plan = false;
};

struct Answer {
  std::vector<float> logits;     // after the last token of the prompt
  std::vector<uint32_t> tokens;  // generated
  uint32_t prompt_tokens = 0;
  uint32_t hit_tokens = 0;  // tokens of the prompt that were loaded, not computed
  Nanos time_to_first_token{0};
  Nanos elapsed{0};  // includes generation, not saving
  LoadReport load;
  SaveReport save;
};

class Engine {
 public:
  /// `clock` must outlive the engine. kInvalidArgument: invalid options. kResourceExhausted: not
  /// enough memory for the KV pool.
  static StatusOr<std::unique_ptr<Engine>> create(LoadedModel model, const EngineOptions& options,
                                                  const Clock* clock);

  /// kInvalidArgument: the prompt is empty, has a token outside the vocabulary, or exceeds the
  /// context with its answer. Errors of the store only make the answer slower.
  StatusOr<Answer> answer(std::span<const uint32_t> prompt, const AnswerOptions& options);

  const Fingerprint& fingerprint() const { return fingerprint_; }
  const ByteTokenizer& tokenizer() const { return tokenizer_; }
  const ModelConfig& config() const { return model_->config(); }
  const std::vector<std::string>& notes() const { return notes_; }
  uint32_t tokens_per_chunk() const { return options_.tokens_per_chunk; }
  uint32_t context() const { return model_->limits().context; }
  KvPool* pool() { return pool_.get(); }

 private:
  class StoreObserver;
  struct Parts {
    std::unique_ptr<Model> model;
    std::unique_ptr<KvPool> pool;
  };
  Engine(Parts parts, const EngineOptions& options, const Clock* clock, Fingerprint fingerprint,
         ByteTokenizer tokenizer);
  Status prefill(std::span<const uint32_t> prompt, const Sequence& sequence,
                 StoreObserver* observer, std::span<float> logits);
  Status prefill_by_plan(std::span<const uint32_t> prompt, const Sequence& sequence,
                         StoreObserver* observer, std::span<float> logits);
  Status compute_chunks(const PrefillStep& step, std::span<const uint32_t> prompt,
                        const Sequence& sequence, StoreObserver* observer);
  Status compute_from(uint32_t first_chunk, std::span<const uint32_t> prompt,
                      const Sequence& sequence, StoreObserver* observer, std::span<float> logits);
  Status measure_input_speed();
  Status generate(uint32_t new_tokens_max, const Sequence& sequence, Nanos began, Answer* answer);

  const EngineOptions options_;
  const Clock* const clock_;
  const std::unique_ptr<Model> model_;
  const std::unique_ptr<KvPool> pool_;
  const Fingerprint fingerprint_;
  const ByteTokenizer tokenizer_;
  std::vector<std::string> notes_;
  double input_speed_ = 0;  // tokens per second: K and V of all layers from their inputs
};
}  // namespace terrace
