// `terrace try`: its options, the user's consent, and the report.
#include <unistd.h>

#include <algorithm>
#include <cstdio>
#include <iostream>
#include <memory>
#include <string>

#include "base/text/ascii.h"
#include "base/text/printable.h"
#include "tools/cli/commands.h"
#include "tools/cli/output.h"
#include "tools/cli/stop_signal.h"
#include "tools/cli/try/finding.h"

namespace terrace {
namespace {
struct TryArguments {
  WebClientConfig web;
  std::string spare_key;  // from the environment
  std::string model;
  TrialOptions trial;
  int64_t wait_s = 30;
  bool yes = false;
};

Status open_when_ready(EngineServer* server, const TryArguments& arguments,
                       const Globals& globals) {
  const SystemClock clock;
  const Nanos end = clock.now() + arguments.trial.wait;
  for (bool is_first = true;; is_first = false) {
    Status opened = server->open(arguments.model, arguments.spare_key);
    if (opened.code() != StatusCode::kUnavailable &&
        opened.code() != StatusCode::kDeadlineExceeded) {
      return opened;
    }
    if (clock.now() >= end) {
      return error(
          opened.code(),
          opened.message() + ". Check the URL, or add --wait 10m if the server is still starting");
    }
    if (is_first && !globals.json) {
      std::fprintf(stderr, "Waiting up to %s for %s to start ...\n",
                   human_duration(arguments.trial.wait).c_str(), printable(server->url()).c_str());
    }
    wait_for_stop(milliseconds(500));
  }
}

/// Asks on stderr, so that the report can go to a file.
Status consent_to_empty(const std::string& url) {
  if (::isatty(STDIN_FILENO) != 1) {
    return error(StatusCode::kFailedPrecondition,
                 "this empties the prefix cache of " + url +
                     " for all its users. Add --yes to agree, or run it in a terminal");
  }
  std::fprintf(stderr, "Empty or displace the prefix cache of %s, for all its users? [y/N] ",
               printable(url).c_str());
  std::string answer;
  std::getline(std::cin, answer);
  if (lower_case(answer) == "y" || lower_case(answer) == "yes") return ok_status();
  return error(StatusCode::kAborted, "the cache stays as it is");
}

StatusOr<TrialRecord> try_server(TryArguments arguments, const Globals& globals) {
  TERRACE_ASSIGN_OR_RETURN(arguments.web.url, server_root_of(arguments.web.url));
  if (!is_printable_ascii(arguments.web.api_key + arguments.spare_key)) {
    return error(StatusCode::kInvalidArgument, "the API key must be one line of ASCII");
  }
  arguments.trial.wait = seconds(arguments.wait_s);
  EngineServer server(arguments.web,
                      std::max<Nanos>(arguments.trial.wait, milliseconds(globals.timeout_ms)));
  TERRACE_RETURN_IF_ERROR(open_when_ready(&server, arguments, globals));
  const int64_t limit = server.facts().context_tokens;
  if (limit > 0 && std::max<int64_t>(arguments.trial.tokens, 128) > limit) {
    return error(StatusCode::kInvalidArgument,
                 "the server's context limit is " + std::to_string(limit) +
                     " tokens; it must be at least 128, and at least --tokens");
  }
  if (!arguments.yes) TERRACE_RETURN_IF_ERROR(consent_to_empty(server.url()));
  return run_trial(&server, arguments.trial, globals);
}

Json trial_json(const TrialRecord& record, const TrialFinding& finding) {
  const auto request = [](const EngineAnswer& answer) {
    return Json{{"first_token_s", seconds_of(answer.first_token)},
                {"answer", answer.text},
                {"own_cache_tokens", answer.own_tokens},
                {"external_tokens", answer.external_tokens},
                {"other_requests_tokens", answer.foreign_tokens}};
  };
  const auto or_null = [](const std::string& text) { return text.empty() ? Json() : Json(text); };
  return {{"command", "try"},
          {"ok", finding.ok()},
          {"engine", or_null(record.facts.engine)},
          {"model", record.facts.model},
          {"prompt_tokens", record.first.prompt_tokens},
          {"first", request(record.first)},
          {"repeated", request(record.repeated)},
          {"second", request(record.second)},
          {"displaced_tokens", record.displaced_tokens},
          {"hit_tokens", finding.hit_tokens},
          {"tiers", finding.tiers},
          {"answers_equal", finding.answers_equal},
          {"equals_own_hit", finding.equals_own_hit},
          {"cause", or_null(finding.cause.name)},
          {"advice", or_null(finding.cause.message)},
          {"node_failure", or_null(record.node_failure)}};
}

std::string answers_text(const TrialRecord& record, const TrialFinding& finding) {
  if (finding.answers_equal) return "equal";
  std::string both =
      "differ: " + Json(record.first.text).text() + ", then " + Json(record.second.text).text();
  if (finding.equals_own_hit)
    return both + ". A hit in the engine's own cache has the same effect.";
  if (finding.hit_tokens == 0) return both;
  return both +
         ". A lossy kv_form or rounding in another batch can cause that. If it repeats without "
         "those, report it.";
}

void print_trial(const TrialRecord& record, const TrialFinding& finding) {
  const auto row = [](const char* name, const std::string& text) {
    std::printf("%-22s %s\n", name, printable(text).c_str());
  };
  const auto tokens = [](int64_t count) {
    return human_count(static_cast<uint64_t>(count)) + " tokens";
  };
  row("Prompt", tokens(record.first.prompt_tokens) + " for " + record.facts.model);
  row("First token, computed", human_duration(record.first.first_token));
  const std::string again = human_duration(record.second.first_token);
  if (finding.hit_tokens > 0) {
    const double gain =
        seconds_of(record.first.first_token) / seconds_of(record.second.first_token);
    row("First token, loaded",
        again + (gain >= 1 ? " (" + fixed(gain, 1) + " times as fast)"
                           : " (slower; larger models and longer prompts gain more)"));
    std::string tiers;
    for (const std::string& tier : finding.tiers) tiers += (tiers.empty() ? "" : " and ") + tier;
    row("Hit in Terrace", (record.second.foreign_tokens > 0 ? "at least " : "") +
                              tokens(finding.hit_tokens) + " from " +
                              (tiers.empty() ? "nodes that --node does not name" : tiers));
  } else {
    row("First token, again", again);
    row("Hit in Terrace", "none seen");
    row("Likely cause", finding.cause.message);
  }
  row("Answers", answers_text(record, finding));
  if (record.first.foreign_tokens + record.second.foreign_tokens > 0) {
    row("Note", "Other requests ran meanwhile, which affects the times.");
  }
  if (!record.node_failure.empty()) row("Note", record.node_failure);
}

int run_try(const TryArguments& arguments, const Globals& globals) {
  const StatusOr<TrialRecord> record = try_server(arguments, globals);
  if (!record.ok()) return report_failure(globals, "try", record.status());
  const TrialFinding finding = finding_of(*record);
  if (globals.json) {
    print_json(trial_json(*record, finding));
  } else {
    print_trial(*record, finding);
  }
  return finding.ok() ? kExitOk : kExitNo;
}
}  // namespace

void add_try(Command app, Invocation* invocation) {
  const Command command = app.add_command(
      "try", "Show the time to first token of a running vLLM or SGLang, without and with a hit");
  auto arguments = std::make_shared<TryArguments>();
  command.add_option("URL", &arguments->web.url, "The engine's OpenAI-compatible server")
      .required();
  command.add_flag("--yes", &arguments->yes,
                   "Empty or displace the engine's own cache without asking");
  command.add_option("--model", &arguments->model, "The model, if the server has several");
  command
      .add_option(
          "--tokens", &arguments->trial.tokens,
          "About so long a prompt; default: 528 to 8192 by the engine's speed, and over two blocks")
      .range(int64_t{64}, int64_t{10'000'000});
  command
      .add_option("--displace-tokens", &arguments->trial.displace_tokens,
                  "Instead of a reset, displace the cache with so many tokens of other prompts")
      .range(int64_t{1}, int64_t{10'000'000'000});
  command.add_option("--api-key", &arguments->web.api_key,
                     "The server's API key [VLLM_API_KEY, OPENAI_API_KEY]");
  command.add_option("--server-ca", &arguments->web.ca_file,
                     "File with the CA that signed the certificate of an https server");
  command
      .add_duration("--wait", &arguments->wait_s,
                    "How long to wait for a server that is starting, or too busy for a reset",
                    seconds(1))
      .range(int64_t{0}, int64_t{86'400})
      .show_default();
  command.footer(
      "Sends a new prompt, empties the engine's own cache, and sends the prompt again. vLLM has\n"
      "a reset only with VLLM_SERVER_DEV_MODE=1. Without one, other prompts displace the cache,\n"
      "if that takes at most two minutes. The tiers are those from which the nodes of --node\n"
      "served any client meanwhile. The check fails without a hit in Terrace, or if the answer\n"
      "equals neither the computed one nor that after a hit in the engine's own cache.\n\n" +
      examples("  terrace try localhost:8000\n"
               "  terrace try localhost:30000 --wait 10m --tokens 4000\n"
               "  terrace try https://gpu-1/v1 --node gpu-1:7410 --yes --json\n"));
  command.when_chosen([arguments, invocation] {
    for (const char* const name : {"VLLM_API_KEY", "OPENAI_API_KEY"}) {
      if (!arguments->web.api_key.empty() || !arguments->spare_key.empty()) break;
      arguments->spare_key = variable_of(invocation->environment, name);
    }
    invocation->run = [arguments](const Globals& globals) { return run_try(*arguments, globals); };
  });
}
}  // namespace terrace
