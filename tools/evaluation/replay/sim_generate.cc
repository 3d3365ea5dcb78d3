// `terrace sim generate`: writes a synthetic trace with the statistics that the options state.
#include <cstdio>
#include <fstream>
#include <iostream>

#include "tools/cli/output.h"
#include "tools/evaluation/replay/sim_capacity.h"
#include "tools/trace/trace_format.h"
#include "tools/trace/trace_generator.h"

namespace terrace {
namespace {

enum class GeneratedFormat : uint8_t { kvt, mooncake };

struct GenerateArguments {
  TraceShape shape;
  uint64_t seed = 1;
  std::string output;
  GeneratedFormat format = GeneratedFormat::kvt;
};

/// Returns what the trace has, to compare with what the options asked for.
Json write_trace(const GenerateArguments& arguments, std::ostream* out) {
  const bool kvt = arguments.format == GeneratedFormat::kvt;
  if (kvt) *out << "# block_tokens=" << arguments.shape.block_tokens << '\n';
  TraceGenerator generator(arguments.shape, arguments.seed);
  TraceRequest request;
  uint64_t references = 0;
  uint64_t continued = 0;
  for (uint32_t i = 0; i < arguments.shape.requests && *out; ++i) {
    request = generator.next();
    references += request.block_ids.size();
    continued += request.turn > 1 ? 1 : 0;
    *out << (kvt ? to_kvt_line(request) : to_mooncake_line(request)) << '\n';
  }
  out->flush();
  const auto all = static_cast<double>(references);
  return {{"command", "sim generate"},
          {"ok", true},
          {"requests", uint64_t{arguments.shape.requests}},
          {"references", references},
          {"unique_blocks", generator.unique_blocks()},
          {"seconds", seconds_of(request.time)},
          {"continued", 100 * static_cast<double>(continued) / arguments.shape.requests},
          {"block_hit_max", 100 * (all - static_cast<double>(generator.unique_blocks())) / all}};
}

int run_generate(const GenerateArguments& arguments, const Globals& globals) {
  if (arguments.format == GeneratedFormat::mooncake &&
      arguments.shape.block_tokens != kMooncakeBlockTokens) {
    return report_failure(globals, "sim generate",
                          error(StatusCode::kInvalidArgument,
                                "format=mooncake has blocks of 512 tokens: leave --block-tokens "
                                "out, or use --format kvt"));
  }
  // The gaps are random, so the mean must stay well below kTraceSpanMax.
  if (arguments.shape.requests / arguments.shape.requests_per_second > 1e8) {
    return report_failure(globals, "sim generate",
                          error(StatusCode::kInvalidArgument,
                                "the trace would last more than 1e8 seconds: raise "
                                "--requests-per-s, or lower --requests"));
  }
  if (arguments.output.empty()) {
    write_trace(arguments, &std::cout);
    return kExitOk;
  }
  std::ofstream file(arguments.output, std::ios::trunc);
  const Json statistics = write_trace(arguments, &file);
  if (!file) {
    return report_failure(globals, "sim generate",
                          error(StatusCode::kPermissionDenied,
                                "cannot write " + arguments.output + ": check folder and space"));
  }
  if (globals.json) {
    print_json(statistics);
    return kExitOk;
  }
  for (const auto& [name, value] : statistics.fields()) {
    if (name != "command" && name != "ok") std::printf("%-14s %s\n", name.c_str(), value.c_str());
  }
  return kExitOk;
}

void add_shape(Command command, TraceShape* shape) {
  command.add_option("--requests", &shape->requests, "Number of requests")
      .range(1u, 10'000'000u)
      .show_default();
  command.add_option("--block-tokens", &shape->block_tokens, "Tokens of a block")
      .range(1u, kTraceBlockTokensMax)
      .show_default();
  command.add_option("--requests-per-s", &shape->requests_per_second, "Mean rate of requests")
      .range(1e-6, 1e6)
      .show_default();
  command
      .add_option("--return-percent", &shape->return_percent,
                  "Share of requests that continue a conversation")
      .range(0u, 100u)
      .show_default();
  command
      .add_option("--system-prompts", &shape->system_prompts, "Number of different system prompts")
      .range(0u, 1'000'000u)
      .show_default();
  command
      .add_option("--system-prompt-blocks", &shape->system_prompt_blocks,
                  "Blocks of each system prompt")
      .range(0u, 10'000u)
      .show_default();
  command.add_option("--new-blocks", &shape->new_blocks_max, "Most blocks that one turn adds")
      .range(1u, 10'000u)
      .show_default();
  command
      .add_option("--blocks-per-request", &shape->blocks_per_request_max,
                  "A conversation ends before it exceeds so many blocks")
      .range(1u, 100'000u)
      .show_default();
}
}  // namespace

void add_sim_generate(Command sim, Invocation* invocation, std::shared_ptr<bool> chosen) {
  const Command command = sim.add_command("generate", "Write a synthetic trace");
  auto arguments = std::make_shared<GenerateArguments>();
  add_shape(command, &arguments->shape);
  command.add_option("--seed", &arguments->seed, "The same seed gives the same trace")
      .show_default();
  command.add_option("--output", &arguments->output, "File; without it, standard output");
  command
      .add_choice("--format", &arguments->format,
                  {{"kvt", GeneratedFormat::kvt}, {"mooncake", GeneratedFormat::mooncake}},
                  "Format of the trace")
      .show_default();
  command.footer(examples(
      "  terrace sim generate --requests 5000 --output synthetic.kvt\n"
      "  terrace sim generate --return-percent 80 --format mooncake | zstd >agents.zst\n"));
  command.when_chosen([arguments, invocation, chosen] {
    *chosen = true;
    invocation->run = [arguments](const Globals& globals) {
      return run_generate(*arguments, globals);
    };
  });
}
}  // namespace terrace
