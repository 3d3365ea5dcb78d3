// The shape of a decoder of the Llama family, as given in its config.json.
#pragma once
#include <cstdint>
#include <string>
#include <string_view>

#include "base/geometry.h"
#include "base/identity.h"
#include "base/status.h"

namespace terrace {

enum class ModelFamily : uint8_t { llama, qwen2 };
enum class RopeScaling : uint8_t { none, linear, llama3 };

/// The defaults apply to fields that config.json may omit; they are those of the model cards.
struct ModelConfig {
  ModelFamily family = ModelFamily::llama;
  uint32_t hidden = 0;  // width of the residual stream
  uint32_t ffn = 0;     // inner width of the SwiGLU
  uint32_t layers = 0;
  uint32_t heads = 0;
  uint32_t kv_heads = 0;  // divides heads
  uint32_t head_dim = 0;  // even
  uint32_t vocab = 0;
  uint32_t context_max = 2048;  // the model's maximum number of positions
  float norm_epsilon = 1e-6f;
  double rope_theta = 10'000.0;
  RopeScaling rope_scaling = RopeScaling::none;
  double rope_factor = 1.0;
  double rope_low_frequency_factor = 1.0;   // this and the next two: llama3 only
  double rope_high_frequency_factor = 4.0;  // greater than the low factor
  double rope_original_context = 8192.0;    // tokens
  bool tied_embeddings = false;             // the output matrix is the embedding
  bool qkv_bias = false;
  bool output_bias = false;  // of the attention's output projection

  uint32_t group() const { return heads / kv_heads; }
  uint32_t query_width() const { return heads * head_dim; }
  uint32_t kv_width() const { return kv_heads * head_dim; }
  /// kInvalidArgument: the message names the field, its value and its limits.
  Status validate() const;
};

/// Parses the text of a config.json. kInvalidArgument: not JSON, or a field is missing or out of
/// bounds. kUnimplemented: this engine does not support the model's family, activation, RoPE
/// scaling or quantization; the message names the supported ones.
StatusOr<ModelConfig> parse_config(std::string_view text);
/// Parses `directory`/config.json, at most 1 MiB. kNotFound: there is no such file.
StatusOr<ModelConfig> load_config(const std::string& directory);

/// The built-in model, which needs no files. It is large enough that computing 1,000 tokens takes a
/// good part of a second on one core. It has 8 KiB of KV per token.
ModelConfig builtin_config();
/// The same with a K and V head for each query head: 32 KiB of KV per token. The inputs of its
/// layers have half as many bytes.
ModelConfig builtin_multi_head_config();

/// The inverse frequencies after scaling. Dimensions i and i + head_dim / 2 form a pair.
Rope rope_of(const ModelConfig& config);
/// The geometry of a chunk's KV: float32, K after RoPE, the same in every layer.
Geometry geometry_of(const ModelConfig& config, uint32_t tokens_per_chunk);

/// The fields of the fingerprint that do not follow from the configuration.
struct ModelIdentity {
  std::string name;
  std::string revision;
  std::string weights_digest;
  std::string tokenizer_digest;
};
/// The fingerprint includes the matrix kernels (engine_layout) and the step size
/// (tokens_per_chunk). Both affect the last bits of KV, and stored KV must equal computed KV bit by
/// bit.
Fingerprint fingerprint_of(const ModelConfig& config, const ModelIdentity& identity,
                           uint32_t tokens_per_chunk);
}  // namespace terrace
