#include "tools/evaluation/reference_engine/engine.h"

#include <algorithm>
#include <utility>

#include "tools/evaluation/reference_engine/ops.h"

namespace terrace {

/// Connects the steps of one answer with the store: waits for loaded layers and passes on computed
/// ones.
class Engine::StoreObserver final : public StepObserver {
 public:
  StoreObserver(const AnswerOptions& options, Model* model)
      : options_(options), model_(model), layers_(model->config().layers) {}

  uint32_t begin_load(std::span<const uint32_t> prompt, uint32_t chunks_max,
                      const Sequence& sequence) {
    if (options_.store == nullptr || !options_.load || chunks_max == 0) return 0;
    loading_ = open_ = true;
    return options_.store->begin_load(prompt, chunks_max, sequence);
  }
  bool plans() const { return options_.store != nullptr && options_.load && options_.plan; }
  void begin_planned_load(std::span<const uint32_t> prompt, uint32_t chunks_max,
                          const Sequence& sequence) {
    open_ = true;
    sequence_ = &sequence;
    options_.store->begin_planned_load(prompt, chunks_max, sequence);
  }
  /// What to compute next by the plan. The first step of the rest runs behind the load.
  PrefillStep next_step() {
    broken_ = false;
    const PrefillStep step = options_.store->next_step();
    loading_ = step.kind == PrefillStep::Kind::rest;
    return step;
  }
  /// Idempotent. Afterwards the store does not write to the sequence any more.
  void finish_load() {
    loading_ = false;
    if (std::exchange(open_, false)) load_ = options_.store->finish_load();
  }
  void begin_save(std::span<const uint32_t> prompt, const Sequence& sequence) {
    if (saving()) options_.store->begin_save(prompt, sequence);
  }
  SaveReport finish_save() { return saving() ? options_.store->finish_save() : SaveReport{}; }

  /// `whole`: the step is a full chunk, not the shorter last step.
  void begin_step(uint32_t chunk, bool whole) {
    chunk_ = chunk;
    whole_ = whole;
    marked_ = 0;
  }
  /// At the last layer every chunk has arrived or failed, and finish_load() reports which. Until
  /// then this step may have used chunks that failed.
  Status before_attention(uint32_t layer) override {
    if (open_ && plans()) TERRACE_RETURN_IF_ERROR(compute_from_inputs(layer));
    if (!loading_) return ok_status();
    Status status = options_.store->wait_layer(layer);
    if (status.ok() && layer + 1 < layers_) return status;
    if (plans()) {  // the store has checked every chunk
      loading_ = false;
      broken_ = !status.ok();
      return status;
    }
    finish_load();
    if (status.ok() && load_.chunks < load_.expected_chunks) status = StatusCode::kNotFound;
    broken_ = !status.ok();
    return status;
  }
  /// True if an error of the store ended the step.
  bool broken() const { return broken_; }
  /// Saves no layers while the load runs, because they may have been computed from missing bytes.
  void after_layer(uint32_t layer) override {
    if (!saving() || !whole_ || loading_) return;
    if (marked_ == 0) options_.store->begin_chunk(chunk_);
    for (; marked_ <= layer; ++marked_) options_.store->layer_computed(chunk_, marked_);
  }
  const LoadReport& load() const { return load_; }

 private:
  bool saving() const { return options_.store != nullptr && options_.save; }
  /// Computes K and V of the chunks whose inputs were loaded. One chunk at a time, as when the
  /// inputs were computed, because that gives the same bits.
  Status compute_from_inputs(uint32_t layer) {
    const uint32_t tokens = model_->limits().step_tokens;
    const uint32_t chunks = options_.store->wait_inputs(layer);
    for (uint32_t chunk = 0; chunk < chunks; ++chunk) {
      TERRACE_RETURN_IF_ERROR(model_->compute_kv(layer, chunk * tokens, tokens, *sequence_));
    }
    return ok_status();
  }

  const AnswerOptions options_;
  Model* const model_;
  const uint32_t layers_;
  const Sequence* sequence_ = nullptr;  // of the planned load
  LoadReport load_;
  bool open_ = false;     // finish_load() is due
  bool loading_ = false;  // steps wait for layers
  bool broken_ = false;
  bool whole_ = false;
  uint32_t chunk_ = 0;
  uint32_t marked_ = 0;  // layers of chunk_ that were reported to the store
};

Engine::Engine(Parts parts, const EngineOptions& options, const Clock* clock,
               Fingerprint fingerprint, ByteTokenizer tokenizer)
    : options_(options),
      clock_(clock),
      model_(std::move(parts.model)),
      pool_(std::move(parts.pool)),
      fingerprint_(std::move(fingerprint)),
      tokenizer_(tokenizer) {}

StatusOr<std::unique_ptr<Engine>> Engine::create(LoadedModel model, const EngineOptions& options,
                                                 const Clock* clock) {
  if (options.tokens_per_chunk == 0 || options.tokens_per_chunk % KvPool::kBlockTokens != 0) {
    return error(StatusCode::kInvalidArgument,
                 "tokens_per_chunk=" + std::to_string(options.tokens_per_chunk) +
                     " is no multiple of " + std::to_string(KvPool::kBlockTokens));
  }
  Fingerprint fingerprint = fingerprint_of(model.config, model.identity, options.tokens_per_chunk);
  TERRACE_RETURN_IF_ERROR(fingerprint.validate());
  Parts parts;
  TERRACE_ASSIGN_OR_RETURN(parts.model, Model::create(model.config, std::move(model.weights),
                                                      {options.tokens_per_chunk, options.context}));
  const uint32_t blocks =
      (parts.model->limits().context + KvPool::kBlockTokens - 1) / KvPool::kBlockTokens;
  TERRACE_ASSIGN_OR_RETURN(parts.pool, KvPool::create(model.config, blocks, options.layer_inputs));
  std::unique_ptr<Engine> engine(
      new Engine(std::move(parts), options, clock, std::move(fingerprint), model.tokenizer));
  engine->notes_ = std::move(model.notes);
  if (options.layer_inputs) TERRACE_RETURN_IF_ERROR(engine->measure_input_speed());
  return engine;
}

/// The second of two steps counts, because the first one also touches new memory.
Status Engine::measure_input_speed() {
  const uint32_t tokens = std::min(options_.tokens_per_chunk, context());
  TERRACE_ASSIGN_OR_RETURN(const Sequence sequence, Sequence::allocate(pool_.get(), tokens));
  Nanos took{0};
  for (int step = 0; step < 2; ++step) {
    const Nanos began = clock_->now();
    for (uint32_t layer = 0; layer < config().layers; ++layer) {
      TERRACE_RETURN_IF_ERROR(model_->compute_kv(layer, 0, tokens, sequence));
    }
    took = clock_->now() - began;
  }
  input_speed_ = tokens / std::max(std::chrono::duration<double>(took).count(), 1e-9);
  return ok_status();
}

StatusOr<Answer> Engine::answer(std::span<const uint32_t> prompt, const AnswerOptions& options) {
  const uint64_t tokens = uint64_t{prompt.size()} + options.new_tokens_max;
  if (prompt.empty() || tokens > context()) {
    return error(StatusCode::kInvalidArgument,
                 "a prompt of " + std::to_string(prompt.size()) + " tokens and " +
                     std::to_string(options.new_tokens_max) + " new ones; 1 to " +
                     std::to_string(context()) + " together");
  }
  const Nanos began = clock_->now();
  TERRACE_ASSIGN_OR_RETURN(const Sequence sequence,
                           Sequence::allocate(pool_.get(), static_cast<uint32_t>(tokens)));
  StoreObserver observer(options, model_.get());
  if (options.store != nullptr) options.store->use_inputs(input_speed_);
  Answer answer;
  answer.logits.resize(config().vocab);
  observer.begin_save(prompt, sequence);
  Status status = prefill(prompt, sequence, &observer, answer.logits);
  observer.finish_load();  // needed if the prefill failed before its last layer
  if (status.ok()) {
    answer.prompt_tokens = static_cast<uint32_t>(prompt.size());
    answer.load = observer.load();
    answer.hit_tokens = answer.load.chunks * options_.tokens_per_chunk;
    status = generate(options.new_tokens_max, sequence, began, &answer);
  }
  answer.save = observer.finish_save();  // also after an error, because the store uses the sequence
  TERRACE_RETURN_IF_ERROR(status);
  return answer;
}

/// Loads the stored chunks and computes the rest. If fewer chunks arrived than expected, it
/// computes again from the first failed chunk.
Status Engine::prefill(std::span<const uint32_t> prompt, const Sequence& sequence,
                       StoreObserver* observer, std::span<float> logits) {
  const uint32_t last_step = static_cast<uint32_t>((prompt.size() - 1) / options_.tokens_per_chunk);
  if (observer->plans()) return prefill_by_plan(prompt, sequence, observer, logits);
  const uint32_t expected = observer->begin_load(prompt, last_step, sequence);
  TERRACE_CHECK(expected <= last_step);
  if (expected == 0) {
    observer->finish_load();
    return compute_from(0, prompt, sequence, observer, logits);
  }
  Status status = compute_from(expected, prompt, sequence, observer, logits);
  if (!observer->broken()) return status;
  return compute_from(observer->load().chunks, prompt, sequence, observer, logits);
}

Status Engine::prefill_by_plan(std::span<const uint32_t> prompt, const Sequence& sequence,
                               StoreObserver* observer, std::span<float> logits) {
  const uint32_t last_step = static_cast<uint32_t>((prompt.size() - 1) / options_.tokens_per_chunk);
  observer->begin_planned_load(prompt, last_step, sequence);
  while (true) {
    const PrefillStep step = observer->next_step();
    TERRACE_CHECK(step.first <= last_step && step.end <= last_step);
    if (step.kind == PrefillStep::Kind::compute) {
      TERRACE_RETURN_IF_ERROR(compute_chunks(step, prompt, sequence, observer));
      continue;
    }
    Status status = compute_from(step.first, prompt, sequence, observer, logits);
    if (!observer->broken()) return status;
  }
}

Status Engine::compute_chunks(const PrefillStep& step, std::span<const uint32_t> prompt,
                              const Sequence& sequence, StoreObserver* observer) {
  const uint32_t size = options_.tokens_per_chunk;
  for (uint32_t chunk = step.first; chunk < step.end; ++chunk) {
    observer->begin_step(chunk, true);
    TERRACE_RETURN_IF_ERROR(model_->run(
        {prompt.subspan(size_t{chunk} * size, size), chunk * size, observer}, sequence, {}));
  }
  return ok_status();
}

Status Engine::compute_from(uint32_t first_chunk, std::span<const uint32_t> prompt,
                            const Sequence& sequence, StoreObserver* observer,
                            std::span<float> logits) {
  const uint32_t size = options_.tokens_per_chunk;
  const uint32_t count = static_cast<uint32_t>(prompt.size());
  for (uint32_t start = first_chunk * size; start < count; start += size) {
    const uint32_t tokens = std::min(size, count - start);
    observer->begin_step(start / size, tokens == size);
    const bool last = start + tokens == count;
    TERRACE_RETURN_IF_ERROR(model_->run({prompt.subspan(start, tokens), start, observer}, sequence,
                                        last ? logits : std::span<float>()));
  }
  return ok_status();
}

Status Engine::generate(uint32_t new_tokens_max, const Sequence& sequence, Nanos began,
                        Answer* answer) {
  uint32_t next = argmax(answer->logits);
  answer->time_to_first_token = clock_->now() - began;
  std::vector<float> logits(config().vocab);
  while (answer->tokens.size() < new_tokens_max) {
    const uint32_t position = answer->prompt_tokens + static_cast<uint32_t>(answer->tokens.size());
    answer->tokens.push_back(next);
    if (tokenizer_.ends(next) || answer->tokens.size() == new_tokens_max) break;
    TERRACE_RETURN_IF_ERROR(model_->run({{&next, 1}, position, nullptr}, sequence, logits));
    next = argmax(logits);
  }
  answer->elapsed = clock_->now() - began;
  return ok_status();
}
}  // namespace terrace
