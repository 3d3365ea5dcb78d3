// An OpenAI-compatible server, with the endpoints that vLLM and SGLang add. Calls block, and their
// errors name the cure. Single-threaded.
#pragma once
#include <cstdint>
#include <map>
#include <string>

#include "base/clock.h"
#include "base/status.h"
#include "tools/cli/try/web_client.h"

namespace terrace {

/// A number is 0 if the server does not tell it.
struct EngineFacts {
  std::string engine;  // "vllm", "sglang", or empty for a server that does not report its hits
  std::string model;
  bool has_adapter = false;  // vLLM has Terrace's connector, or SGLang has a dynamic backend
  int64_t context_tokens = 0;
  int64_t block_tokens = 0;
  int64_t cache_tokens = 0;  // the size of the engine's own cache
};

/// Counters by name.
struct NamedCounts {
  std::map<std::string, int64_t> values;

  int64_t of(const std::string& name) const { return values.contains(name) ? values.at(name) : 0; }
  /// Those that have grown, with their growth.
  NamedCounts since(const NamedCounts& before) const;
};

struct EngineAnswer {
  std::string text;
  Nanos first_token{0};
  int64_t prompt_tokens = 0;
  int64_t own_tokens = 0;       // from the engine's own cache
  int64_t external_tokens = 0;  // from any connector or backend
  /// The prompt tokens of other requests meanwhile. The two counts above may include them.
  int64_t foreign_tokens = 0;
};

/// The root of the server for a URL as users type it: with or without a scheme and "/v1".
StatusOr<std::string> server_root_of(const std::string& typed);

class EngineServer {
 public:
  /// `timeout`: of each call other than a completion.
  EngineServer(const WebClientConfig& config, Nanos timeout) : web_(config), timeout_(timeout) {}

  /// Reads facts(). `model` may be empty if the server has one base model. `spare_key` is sent only
  /// if the server demands a key. kUnavailable: the server may still be starting.
  Status open(const std::string& model, const std::string& spare_key);
  const EngineFacts& facts() const { return facts_; }
  const std::string& url() const { return web_.url(); }

  /// The greedy answer of up to `tokens` tokens, with the sources of the prompt's KV.
  StatusOr<EngineAnswer> ask(const std::string& prompt, int tokens);
  /// Lets the engine compute a prompt, which vLLM's connector does not save. Returns its tokens.
  StatusOr<int64_t> prefill(const std::string& prompt);
  /// vLLM's counters without "vllm:" and "_total", summed over its engines. The label `source`
  /// follows the name after a slash. Empty for other servers.
  StatusOr<NamedCounts> counters();
  /// Empties the engine's own cache. False: the engine refuses for now. kUnimplemented: it has no
  /// endpoint for that.
  StatusOr<bool> reset_cache();

 private:
  Status choose_model(const WebReply& list, const std::string& wanted);
  Status identify_engine();
  StatusOr<EngineAnswer> complete(const std::string& prompt, int tokens, bool saves);

  WebClient web_;
  Nanos timeout_;
  EngineFacts facts_;
};
}  // namespace terrace
