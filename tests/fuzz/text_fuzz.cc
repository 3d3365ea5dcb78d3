// Goal: no file from a user or a download (a node's configuration, a model's config.json, a
// safetensors header) and no query of a router crashes its parser or makes it accept values outside
// their limits. Method: byte 0 selects the parser, and the rest is the file.
#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <string>

#include "base/check.h"
#include "server/node/config/config.h"
#include "tools/cli/fleet/locate_query.h"
#include "tools/evaluation/reference_engine/config.h"
#include "tools/evaluation/reference_engine/safetensors.h"

namespace terrace {
namespace {

constexpr uint8_t kReaders = 4;

void try_node_config(const std::string& text) {
  NodeConfig config;
  config.dev = true;
  if (!apply_toml(text, "fuzz.toml", &config).ok() || !config.validate().ok()) return;
  NodeConfig again;
  TERRACE_CHECK(apply_toml(to_toml(config), "again", &again).ok());
  TERRACE_CHECK(to_toml(again) == to_toml(config));
}

void try_model_config(const std::string& text) {
  const auto config = parse_config(text);
  if (config.ok()) TERRACE_CHECK(config->validate().ok());
}

void try_safetensors(const std::string& file) {
  const auto tensors = parse_safetensors(file);
  if (!tensors.ok()) return;
  for (const auto& [name, tensor] : *tensors) {
    TERRACE_CHECK(tensor.begin <= tensor.end && tensor.end <= file.size());
  }
}

void try_locate_query(const std::string& body) {
  const auto query = parse_locate_query(body);
  if (!query.ok()) return;
  TERRACE_CHECK(query->tokens.empty() || query->keys.empty());
  TERRACE_CHECK(query->ranks >= 1 && query->ranks <= kLocateRanksMax);
}

std::string safetensors_seed() {
  const std::string header =
      R"({"a":{"dtype":"F32","shape":[2,2],"data_offsets":[0,16]},)"
      R"("b":{"dtype":"BF16","shape":[3],"data_offsets":[16,22]},"__metadata__":{"x":"y"}})";
  std::string file(8, '\0');
  file[0] = static_cast<char>(header.size());
  return file + header + std::string(22, 'z');
}
}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const uint8_t* data, size_t size) {
  if (size == 0) return 0;
  const std::string input(reinterpret_cast<const char*>(data + 1), size - 1);
  switch (data[0] % kReaders) {
    case 0:
      try_node_config(input);
      break;
    case 1:
      try_model_config(input);
      break;
    case 2:
      try_safetensors(input);
      break;
    default:
      try_locate_query(input);
  }
  return 0;
}

extern "C" size_t TerraceFuzzSeed(size_t i, uint8_t* out, size_t out_max) {
  const std::string seeds[] = {
      to_toml(NodeConfig()) + "\n[[token]]\ntenant = \"a\"\nsha256 = \"" + std::string(64, '0') +
          "\"\n",
      R"({"architectures":["LlamaForCausalLM"],"model_type":"llama","hidden_size":64,)"
      R"("intermediate_size":128,"num_hidden_layers":2,"num_attention_heads":4,)"
      R"("num_key_value_heads":2,"vocab_size":300,"max_position_embeddings":512,)"
      R"("rms_norm_eps":1e-5,"rope_theta":10000.0,"hidden_act":"silu"})",
      safetensors_seed(),
      R"({"namespace": "a", "model": "b", "ranks": 2, "token_ids": [1, 20, 300], "keys": null})"};
  if (i >= kReaders) return 0;
  TERRACE_CHECK(seeds[i].size() + 1 <= out_max);
  out[0] = static_cast<uint8_t>(i);
  std::copy(seeds[i].begin(), seeds[i].end(), out + 1);
  return seeds[i].size() + 1;
}
}  // namespace terrace
