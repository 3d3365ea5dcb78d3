#include "tools/evaluation/demo/demo.h"

#include <cstdio>
#include <memory>

#include "tools/evaluation/commands.h"

namespace terrace {

void Demo::say(const std::string& text) const {
  if (globals_.json) return;
  std::fputs(text.c_str(), stdout);
  std::fflush(stdout);
}

void Demo::check(const std::string& name, bool held, const std::string& detail) {
  checks_.push_back({{"name", name}, {"held", held}, {"detail", detail}});
  ++count_;
  held_ += held ? 1 : 0;
  say((held ? "  ok    " : "  FAILED ") + name + ": " + detail + "\n");
}

int Demo::run() {
  const std::string kind = options_.tiers ? "tiers" : options_.cluster ? "cluster" : "";
  const std::string command = kind.empty() ? "demo" : "demo --" + kind;
  Status status = node_.make_directory(kind.empty() ? "demo" : kind, options_.directory);
  if (options_.tiers && options_.cluster) {
    status = error(StatusCode::kInvalidArgument, "--tiers and --cluster are two demos: give one");
  }
  if (status.ok()) status = steps();
  if (!status.ok()) {
    report_failure(globals_, command, status);
    return kExitError;  // for every error, because the demo did not finish
  }
  const bool held = held_ == count_;
  say((held ? "\ndemo: all " : "\ndemo: FAILED: only ") + std::to_string(held_) + " of " +
      std::to_string(count_) + " checks held\n");
  Json report = {{"command", command}, {"ok", held}};
  report.update(facts_);
  report.update({{"checks", checks_}, {"held", held}});
  if (globals_.json) print_json(report);
  return held ? kExitOk : kExitNo;
}

void add_demo(Command app, Invocation* invocation) {
  const Command command = app.add_command(
      "demo", "Start a node, and let a small engine answer questions with KV from it");
  auto options = std::make_shared<DemoOptions>();
  command.add_option("--docs", &options->docs,
                     "Directory of .md and .txt files; default: the checkout's docs");
  command.add_option("--model", &options->model,
                     "Directory with config.json and model.safetensors; default: built in");
  command
      .add_option("--documents", &options->documents,
                  "Number of documents; the demo takes the largest")
      .range(1u, 100u)
      .show_default();
  command
      .add_option("--document-tokens", &options->document_tokens,
                  "The most tokens of each document")
      .range(256u, 16'384u)
      .show_default();
  command
      .add_option("--rounds", &options->rounds,
                  "Times to ask each question; figures are their medians")
      .range(1u, 100u)
      .show_default();
  command.add_flag("!--no-slow-link", &options->slow_link,
                   "Leave out the question over a slow link");
  command.add_flag("--tiers", &options->tiers,
                   "Instead, move objects through all tiers of a node and back");
  command.add_flag("--cluster", &options->cluster,
                   "Instead, serve conversations from four nodes that die, join, freeze and drain");
  command.add_option("--directory", &options->directory, "Directory for the node's files")
      .show_default();
  command.footer(
      examples("  terrace demo\n"
               "  terrace demo --tiers\n"
               "  terrace demo --cluster\n"
               "  terrace demo --docs ~/notes --documents 8 --rounds 3\n"
               "  terrace demo --model ~/models/qwen2-0.5b --json\n"));
  command.when_chosen([options, invocation] {
    invocation->run = [options](const Globals& globals) {
      if (options->cluster) return run_cluster_demo(*options, globals);
      return options->tiers ? run_tier_demo(*options, globals) : run_engine_demo(*options, globals);
    };
  });
}
}  // namespace terrace
