#include "tools/cli/try/engine_server.h"

#include <algorithm>
#include <sstream>
#include <string_view>

#include "base/text/ascii.h"
#include "tools/cli/json.h"
#include "tools/cli/try/json_fields.h"

namespace terrace {
namespace {
constexpr Nanos kCompletionTimeout = seconds(900);  // a long prompt on a CPU
constexpr size_t kQuotedReplyBytes = 300;

bool demands_key(const WebReply& reply) {
  return reply.status == 401 || reply.status == 403;
}

Status refusal_in(const WebReply& reply, const std::string& url, const std::string& cure = {}) {
  std::string said = JsonFields(reply.body).text("/error/message");
  if (said.empty()) said = reply.body.substr(0, reply.body.find_first_of("\r\n"));
  const std::string what = url + " answers HTTP " + std::to_string(reply.status) + " (" +
                           said.substr(0, kQuotedReplyBytes) + ")";
  if (demands_key(reply)) {
    return error(StatusCode::kUnauthenticated,
                 what + "; give a key that allows this with --api-key or OPENAI_API_KEY");
  }
  if (reply.status / 100 == 3)
    return error(StatusCode::kFailedPrecondition, what + "; give the URL to which it redirects");
  if (reply.status >= 500 || reply.status == 429) return error(StatusCode::kUnavailable, what);
  return error(StatusCode::kFailedPrecondition, what + cure);
}

/// Of a line of Prometheus. Empty: it has no such label.
std::string label_in(const std::string& line, const std::string& name) {
  const size_t at = std::min(line.find("{" + name + "=\""), line.find("," + name + "=\""));
  if (at == std::string::npos) return {};
  const size_t begin = at + name.size() + 3;
  return line.substr(begin, line.find('"', begin) - begin);
}

/// `reply` is a stream of server-sent events.
StatusOr<EngineAnswer> answer_in(const WebReply& reply, const std::string& url) {
  EngineAnswer answer;
  bool has_token = false;
  std::istringstream lines(reply.body);
  std::string line;
  for (const Nanos arrival : reply.line_times) {
    std::getline(lines, line);
    if (!line.starts_with("data:")) continue;
    const JsonFields event(std::string_view(line).substr(5));
    if (event.has("/error/message")) {
      return error(StatusCode::kFailedPrecondition,
                   url + " failed: " + event.text("/error/message"));
    }
    if (!has_token) answer.first_token = arrival;
    has_token |= event.has("/choices/0/text");
    answer.text += event.text("/choices/0/text");
    answer.prompt_tokens = std::max(answer.prompt_tokens, event.count("/usage/prompt_tokens"));
    const std::string cached = "/sglext/cached_tokens_details/";
    answer.own_tokens += event.count(cached + "device") + event.count(cached + "host");
    answer.external_tokens += event.count(cached + "storage");
  }
  if (has_token && answer.prompt_tokens > 0) return answer;
  return error(StatusCode::kFailedPrecondition,
               url + " did not stream an answer with its usage; give the URL of vLLM or SGLang");
}
}  // namespace

NamedCounts NamedCounts::since(const NamedCounts& before) const {
  NamedCounts grown;
  for (const auto& [name, value] : values) {
    if (value > before.of(name)) grown.values[name] = value - before.of(name);
  }
  return grown;
}

StatusOr<std::string> server_root_of(const std::string& typed) {
  const size_t mark = typed.find("://");
  const std::string scheme = mark == std::string::npos ? "http" : lower_case(typed.substr(0, mark));
  std::string rest = typed.substr(mark == std::string::npos ? 0 : mark + 3);
  while (rest.ends_with('/')) rest.pop_back();
  for (const std::string_view end :
       {"/v1/chat/completions", "/v1/completions", "/v1/models", "/v1"}) {
    if (rest.ends_with(end)) rest.resize(rest.size() - end.size());
  }
  // libcurl would take a bare port for an IPv4 address.
  const bool lacks_host = rest.find_first_not_of(":0123456789") >= rest.find('/');
  if ((scheme != "http" && scheme != "https") || lacks_host ||
      rest.find_first_of("?#@ ") != std::string::npos) {
    return error(StatusCode::kInvalidArgument,
                 "the URL must be like localhost:8000, [::1]:8000 or https://HOST/v1");
  }
  return scheme + "://" + rest;
}

Status EngineServer::open(const std::string& model, const std::string& spare_key) {
  TERRACE_ASSIGN_OR_RETURN(WebReply list, web_.call("/v1/models", {}, timeout_));
  if (demands_key(list) && !spare_key.empty()) {
    web_.set_api_key(spare_key);
    TERRACE_ASSIGN_OR_RETURN(list, web_.call("/v1/models", {}, timeout_));
  }
  facts_ = {};
  TERRACE_RETURN_IF_ERROR(choose_model(list, model));
  return identify_engine();
}

Status EngineServer::choose_model(const WebReply& list, const std::string& wanted) {
  const JsonFields fields(list.body);
  if (!fields.has("/data/0/id")) {
    return refusal_in(list, url() + "/v1/models",
                      " and lists no model; give the URL of vLLM or SGLang");
  }
  std::string names;
  std::map<std::string, std::string> chosen;  // by root, which the aliases of a model share
  for (int i = 0; fields.has("/data/" + std::to_string(i) + "/id"); ++i) {
    const std::string path = "/data/" + std::to_string(i), name = fields.text(path + "/id");
    names += (i == 0 ? "" : ", ") + name;
    if (wanted.empty() ? fields.has(path + "/parent") : name != wanted) continue;
    chosen.emplace(fields.has(path + "/root") ? fields.text(path + "/root") : name, path);
  }
  if (chosen.size() != 1) {
    return error(StatusCode::kInvalidArgument,
                 "choose one of the server's models with --model: " + names);
  }
  const std::string& path = chosen.begin()->second;
  facts_.model = fields.text(path + "/id");
  const bool is_lora = fields.has(path + "/parent");
  facts_.context_tokens = fields.count((is_lora ? "/data/0" : path) + "/max_model_len");
  return ok_status();
}

Status EngineServer::identify_engine() {
  TERRACE_ASSIGN_OR_RETURN(const WebReply metrics, web_.call("/metrics", {}, timeout_));
  std::istringstream lines(metrics.body);
  for (std::string line; std::getline(lines, line);) {
    if (line.starts_with("vllm:prompt_tokens_by_source_total")) facts_.engine = "vllm";
    if (line.starts_with("vllm:terrace_blocks_loaded_total")) facts_.has_adapter = true;
    if (!line.starts_with("vllm:cache_config_info")) continue;
    const auto number = [&](const char* label) {
      return std::min(count_in(label_in(line, label)), int64_t{1} << 28);
    };
    facts_.block_tokens = number("block_size");
    facts_.cache_tokens +=
        std::max(number("kv_cache_size_tokens"), number("num_gpu_blocks") * facts_.block_tokens);
  }
  if (!facts_.engine.empty()) return ok_status();
  TERRACE_ASSIGN_OR_RETURN(const WebReply reply, web_.call("/server_info", {}, timeout_));
  const JsonFields info(reply.body);
  if (!info.has("/max_total_num_tokens")) return ok_status();
  facts_.engine = "sglang";
  // SGLang hides the configuration that names the backend's class.
  facts_.has_adapter = info.text("/unified_cache_external_linker_backend") == "dynamic" ||
                       info.text("/hicache_storage_backend") == "dynamic";
  facts_.block_tokens = info.count("/page_size");
  facts_.cache_tokens = info.count("/max_total_num_tokens");
  if (info.has("/max_req_input_len")) facts_.context_tokens = info.count("/max_req_input_len");
  return ok_status();
}

StatusOr<EngineAnswer> EngineServer::complete(const std::string& prompt, int tokens, bool saves) {
  Json request = {{"model", facts_.model},
                  {"prompt", prompt},
                  {"max_tokens", tokens},
                  {"temperature", 0},
                  {"stream", true}};
  (request["stream_options"] = Json::object())["include_usage"] = true;
  if (facts_.engine == "sglang") request["return_cached_tokens_details"] = true;
  if (facts_.engine == "vllm" && facts_.has_adapter && !saves) {
    (request["kv_transfer_params"] = Json::object())["max_offload_tokens"] = 0;
  }
  const std::string path = "/v1/completions";
  TERRACE_ASSIGN_OR_RETURN(const WebReply reply,
                           web_.call(path, request.text(), kCompletionTimeout));
  if (reply.status == 200) return answer_in(reply, url() + path);
  return refusal_in(reply, url() + path,
                    reply.status == 404 ? "; the model must generate text"
                                        : "; if the prompt is too long, lower --tokens");
}

StatusOr<EngineAnswer> EngineServer::ask(const std::string& prompt, int tokens) {
  TERRACE_ASSIGN_OR_RETURN(const NamedCounts before, counters());
  TERRACE_ASSIGN_OR_RETURN(EngineAnswer answer, complete(prompt, tokens, true));
  if (facts_.engine != "vllm") return answer;
  TERRACE_ASSIGN_OR_RETURN(const NamedCounts after, counters());
  const NamedCounts grown = after.since(before);
  answer.own_tokens = grown.of("prompt_tokens_by_source/local_cache_hit");
  answer.external_tokens = grown.of("prompt_tokens_by_source/external_kv_transfer");
  answer.foreign_tokens = std::max<int64_t>(0, grown.of("prompt_tokens") - answer.prompt_tokens);
  return answer;
}

StatusOr<int64_t> EngineServer::prefill(const std::string& prompt) {
  TERRACE_ASSIGN_OR_RETURN(const EngineAnswer answer, complete(prompt, 1, false));
  return answer.prompt_tokens;
}

StatusOr<NamedCounts> EngineServer::counters() {
  NamedCounts counts;
  if (facts_.engine != "vllm") return counts;
  TERRACE_ASSIGN_OR_RETURN(const WebReply reply, web_.call("/metrics", {}, timeout_));
  if (reply.status != 200) return refusal_in(reply, url() + "/metrics");
  const std::string prefix = "vllm:", suffix = "_total";
  std::istringstream lines(reply.body);
  for (std::string line; std::getline(lines, line);) {
    std::string name = line.substr(0, line.find_first_of("{ "));
    if (!name.starts_with(prefix) || !name.ends_with(suffix)) continue;
    name = name.substr(prefix.size(), name.size() - prefix.size() - suffix.size());
    if (const std::string source = label_in(line, "source"); !source.empty()) name += "/" + source;
    counts.values[name] += count_in(line.substr(line.rfind(' ') + 1));
  }
  return counts;
}

StatusOr<bool> EngineServer::reset_cache() {
  for (const std::string path : {"/reset_prefix_cache", "/flush_cache"}) {
    const bool of_sglang = path == "/flush_cache";
    if (facts_.engine == (of_sglang ? "vllm" : "sglang")) continue;
    TERRACE_ASSIGN_OR_RETURN(const WebReply reply, web_.call(path, "", timeout_));
    if (reply.status / 100 == 2) return JsonFields(reply.body).text("/success") != "false";
    if (of_sglang && reply.status == 400) return false;
    if (reply.status != 404 && reply.status != 405) return refusal_in(reply, url() + path);
  }
  return error(StatusCode::kUnimplemented, url() + " has no endpoint that empties its cache");
}
}  // namespace terrace
