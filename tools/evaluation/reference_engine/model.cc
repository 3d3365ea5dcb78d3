#include "tools/evaluation/reference_engine/model.h"

#include <algorithm>
#include <cmath>
#include <cstring>

#include "kernels/recompute/layer_kv.h"

namespace terrace {
namespace {

void add_bias(const FloatArray& bias, float* rows, uint32_t count) {
  if (bias.size() == 0) return;
  for (uint32_t row = 0; row < count; ++row)
    add({rows + row * bias.size(), bias.size()}, bias.span());
}

/// out[rows][outputs] = in[rows][inputs] * weight^T + bias.
void linear(const MatrixView& in, const FloatArray& weight, const FloatArray& bias, float* out) {
  const uint32_t outputs = static_cast<uint32_t>(weight.size() / in.columns);
  multiply_transposed(in, {weight.data(), outputs, in.columns, in.columns}, {out, outputs});
  add_bias(bias, out, in.rows);
}

void norm_rows(const float* in, const FloatArray& weight, float epsilon, uint32_t rows,
               float* out) {
  const size_t width = weight.size();
  for (uint32_t row = 0; row < rows; ++row) {
    rms_norm({in + row * width, width}, weight.span(), epsilon, {out + row * width, width});
  }
}

KvProjection projection(const FloatArray& weight, const FloatArray& bias, uint32_t head_dim,
                        const PagedPlane& plane) {
  return {reinterpret_cast<const std::byte*>(weight.data()),
          bias.size() == 0 ? nullptr : reinterpret_cast<const std::byte*>(bias.data()), head_dim,
          plane};
}

Status wrong_model(const std::string& what) {
  return error(StatusCode::kInvalidArgument, "model: " + what);
}
}  // namespace

/// All intermediate values of a step, allocated once for the largest step.
struct Model::Scratch {
  Scratch(const ModelConfig& c, const Limits& limits)
      : residual(size_t{limits.step_tokens} * c.hidden),
        normed(size_t{limits.step_tokens} * c.hidden),
        branch(size_t{limits.step_tokens} * c.hidden),
        query(size_t{limits.step_tokens} * c.query_width()),
        mixed(size_t{limits.step_tokens} * c.query_width()),
        key_and_value(size_t{limits.step_tokens} * c.kv_width() * 2),
        inputs(size_t{limits.step_tokens} * c.hidden),
        gate(size_t{limits.step_tokens} * c.ffn),
        up(size_t{limits.step_tokens} * c.ffn),
        head_keys(size_t{limits.context} * c.head_dim),
        head_values(size_t{limits.context} * c.head_dim),
        scores(size_t{limits.step_tokens} * limits.context),
        cosines(size_t{limits.context} * (c.head_dim / 2)),
        sines(size_t{limits.context} * (c.head_dim / 2)) {
    const Rope geometry = rope_of(c);
    fill_rope_table(geometry.frequencies.data(), geometry.attention_scale, limits.context,
                    geometry.rotary_dim, cosines.data(), sines.data());
    rope = {cosines.data(), sines.data(), limits.context, geometry.rotary_dim, RotaryPairs::halves};
  }

  FloatArray residual, normed, branch;  // [rows][hidden]
  FloatArray query, mixed;              // [rows][heads][head_dim]
  FloatArray key_and_value;             // each [rows][kv_heads][head_dim]
  FloatArray inputs;                    // [rows][hidden], gathered from the blocks
  FloatArray gate, up;                  // [rows][ffn]
  FloatArray head_keys, head_values;    // [context][head_dim], gathered from the blocks
  FloatArray scores;                    // [rows][context so far]
  FloatArray cosines, sines;            // [context][head_dim / 2]
  RopeTable rope;
};

Model::Model(const ModelConfig& config, Weights weights, const Limits& limits)
    : config_(config),
      limits_(limits),
      weights_(std::move(weights)),
      scratch_(std::make_unique<Scratch>(config, limits)) {}

Model::~Model() = default;

StatusOr<std::unique_ptr<Model>> Model::create(const ModelConfig& config, Weights weights,
                                               const Limits& limits) {
  TERRACE_RETURN_IF_ERROR(config.validate());
  constexpr uint32_t kStepMax = 1u << 16;
  if (limits.step_tokens == 0 || limits.step_tokens > kStepMax || limits.context == 0) {
    return wrong_model("steps of " + std::to_string(limits.step_tokens) +
                       " tokens in a context of " + std::to_string(limits.context) +
                       "; steps of 1 to " + std::to_string(kStepMax));
  }
  fix_matrix_threads();
  Limits bounded = limits;
  bounded.context = std::min(limits.context, config.context_max);
  return std::unique_ptr<Model>(new Model(config, std::move(weights), bounded));
}

Status Model::check_range(uint32_t start, uint64_t tokens, const Sequence& sequence) const {
  if (tokens == 0 || tokens > limits_.step_tokens) {
    return wrong_model("a step of " + std::to_string(tokens) + " tokens; 1 to " +
                       std::to_string(limits_.step_tokens));
  }
  const uint64_t end = start + tokens;
  if (end > limits_.context || end > sequence.capacity()) {
    return wrong_model("position " + std::to_string(end - 1) + " in a context of " +
                       std::to_string(limits_.context) + " and a sequence of " +
                       std::to_string(sequence.capacity()));
  }
  TERRACE_CHECK(sequence.pool().row_floats() == config_.kv_width());
  TERRACE_CHECK(sequence.pool().layers() == config_.layers);
  return ok_status();
}

Status Model::check(const Step& step, const Sequence& sequence, std::span<float> logits) const {
  TERRACE_RETURN_IF_ERROR(check_range(step.start, step.tokens.size(), sequence));
  for (const uint32_t token : step.tokens) {
    if (token >= config_.vocab) {
      return wrong_model("token " + std::to_string(token) + " of " + std::to_string(config_.vocab));
    }
  }
  TERRACE_CHECK(logits.empty() || logits.size() == config_.vocab);
  return ok_status();
}

Status Model::run(const Step& step, const Sequence& sequence, std::span<float> logits) {
  TERRACE_RETURN_IF_ERROR(check(step, sequence, logits));
  Scratch& s = *scratch_;
  const uint32_t rows = static_cast<uint32_t>(step.tokens.size());
  const size_t width = config_.hidden;
  for (uint32_t row = 0; row < rows; ++row) {
    std::memcpy(s.residual.data() + row * width,
                weights_.embedding.data() + step.tokens[row] * width, width * sizeof(float));
  }
  const std::span<float> residual = s.residual.span().first(rows * width);
  const std::span<const float> branch = s.branch.span().first(rows * width);
  for (uint32_t layer = 0; layer < config_.layers; ++layer) {
    const LayerWeights& w = weights_.layers[layer];
    norm_rows(s.residual.data(), w.attention_norm, config_.norm_epsilon, rows, s.normed.data());
    project_query(step, w);
    project_kv(s.normed.data(), {step.start, rows}, layer, sequence);
    if (sequence.pool().has_inputs()) {
      for (uint32_t row = 0; row < rows; ++row) {
        std::memcpy(sequence.row(layer, KvPlane::inputs, step.start + row),
                    s.normed.data() + row * width, width * sizeof(float));
      }
    }
    if (step.observer != nullptr) {
      TERRACE_RETURN_IF_ERROR(step.observer->before_attention(layer));
    }
    attend(step, layer, sequence);
    linear({s.mixed.data(), rows, config_.query_width(), config_.query_width()}, w.output,
           w.output_bias, s.branch.data());
    add(residual, branch);
    norm_rows(s.residual.data(), w.ffn_norm, config_.norm_epsilon, rows, s.normed.data());
    feed_forward(w, rows);
    add(residual, branch);
    if (step.observer != nullptr) step.observer->after_layer(layer);
  }
  if (!logits.empty()) compute_logits(rows, logits);
  return ok_status();
}

void Model::project_query(const Step& step, const LayerWeights& weights) {
  Scratch& s = *scratch_;
  const uint32_t rows = static_cast<uint32_t>(step.tokens.size());
  linear({s.normed.data(), rows, config_.hidden, config_.hidden}, weights.query, weights.query_bias,
         s.query.data());
  for (uint32_t row = 0; row < rows; ++row) {
    rotate_heads(s.rope, step.start + row, config_.heads, config_.head_dim,
                 s.query.data() + size_t{row} * config_.query_width());
  }
}

/// Writes K and V into the blocks. The stored keys are after RoPE.
void Model::project_kv(const float* inputs, const Rows& rows, uint32_t layer,
                       const Sequence& sequence) {
  const LayerWeights& weights = weights_.layers[layer];
  KvPool& pool = sequence.pool();
  const auto plane = [&pool, layer](KvPlane which) {
    return PagedPlane{pool.memory().data() + pool.plane_offset(layer, which), pool.block_bytes()};
  };
  LayerKv job;
  job.inputs = reinterpret_cast<const std::byte*>(inputs);
  job.key = projection(weights.key, weights.key_bias, config_.head_dim, plane(KvPlane::keys));
  job.value =
      projection(weights.value, weights.value_bias, config_.head_dim, plane(KvPlane::values));
  job.rope = scratch_->rope;
  job.block_ids = sequence.blocks().data() + rows.start / KvPool::kBlockTokens;
  job.scratch = scratch_->key_and_value.data();
  job.tokens = rows.count;
  job.hidden = config_.hidden;
  job.kv_heads = config_.kv_heads;
  job.position = rows.start;
  job.block_tokens = KvPool::kBlockTokens;
  job.pool_blocks = pool.blocks();
  layer_kv_on_cpu(job);
}

Status Model::compute_kv(uint32_t layer, uint32_t start, uint32_t tokens,
                         const Sequence& sequence) {
  TERRACE_RETURN_IF_ERROR(check_range(start, tokens, sequence));
  TERRACE_CHECK(layer < config_.layers && sequence.pool().has_inputs());
  float* const inputs = scratch_->inputs.data();
  for (uint32_t row = 0; row < tokens; ++row) {
    std::memcpy(inputs + size_t{row} * config_.hidden,
                sequence.row(layer, KvPlane::inputs, start + row), config_.hidden * sizeof(float));
  }
  project_kv(inputs, {start, tokens}, layer, sequence);
  return ok_status();
}

/// For each head: scores against all tokens so far, causal softmax, weighted sum of the values.
void Model::attend(const Step& step, uint32_t layer, const Sequence& sequence) {
  Scratch& s = *scratch_;
  const uint32_t head = config_.head_dim;
  const uint32_t rows = static_cast<uint32_t>(step.tokens.size());
  const uint32_t context = step.start + rows;
  const float scale = 1.0f / std::sqrt(static_cast<float>(head));
  const MatrixView keys{s.head_keys.data(), context, head, head};
  const MatrixView values{s.head_values.data(), context, head, head};
  for (uint32_t kv_head = 0; kv_head < config_.kv_heads; ++kv_head) {
    for (uint32_t at = 0; at < context; ++at) {
      const size_t offset = size_t{kv_head} * head;
      std::memcpy(s.head_keys.data() + size_t{at} * head,
                  sequence.row(layer, KvPlane::keys, at) + offset, head * sizeof(float));
      std::memcpy(s.head_values.data() + size_t{at} * head,
                  sequence.row(layer, KvPlane::values, at) + offset, head * sizeof(float));
    }
    for (uint32_t member = 0; member < config_.group(); ++member) {
      const size_t column = (size_t{kv_head} * config_.group() + member) * head;
      multiply_transposed({s.query.data() + column, rows, head, config_.query_width()}, keys,
                          {s.scores.data(), context});
      for (uint32_t row = 0; row < rows; ++row) {
        float* scores = s.scores.data() + size_t{row} * context;
        const uint32_t visible = step.start + row + 1;
        softmax({scores, visible}, scale);
        std::fill(scores + visible, scores + context, 0.0f);
      }
      multiply({s.scores.data(), rows, context, context}, values,
               {s.mixed.data() + column, config_.query_width()});
    }
  }
}

void Model::feed_forward(const LayerWeights& weights, uint32_t rows) {
  Scratch& s = *scratch_;
  static const FloatArray no_bias;
  const MatrixView in{s.normed.data(), rows, config_.hidden, config_.hidden};
  linear(in, weights.gate, no_bias, s.gate.data());
  linear(in, weights.up, no_bias, s.up.data());
  const size_t count = size_t{rows} * config_.ffn;
  swiglu(s.gate.span().first(count), s.up.span().first(count));
  linear({s.gate.data(), rows, config_.ffn, config_.ffn}, weights.down, no_bias, s.branch.data());
}

void Model::compute_logits(uint32_t rows, std::span<float> logits) {
  Scratch& s = *scratch_;
  const float* last = s.residual.data() + size_t{rows - 1} * config_.hidden;
  norm_rows(last, weights_.final_norm, config_.norm_epsilon, 1, s.normed.data());
  const FloatArray& output = weights_.output.size() == 0 ? weights_.embedding : weights_.output;
  multiply_transposed({s.normed.data(), 1, config_.hidden, config_.hidden},
                      {output.data(), config_.vocab, config_.hidden, config_.hidden},
                      {logits.data(), config_.vocab});
}
}  // namespace terrace
