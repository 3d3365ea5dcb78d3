// `terrace bench plan`: is a prompt ready sooner with the cache than without it, whatever the link
// to the node delivers? Sweeps the bandwidth of the link, the length of the prompt and the part of
// it that is stored.
#include <algorithm>
#include <cstdio>

#include "tools/evaluation/bench/bench.h"
#include "tools/evaluation/bench/plan/plan_sweep.h"
#include "tools/evaluation/plot.h"

namespace terrace {
namespace {

constexpr double kDisturbedMax = 1.10;

/// The links relative to the one that loads a prompt as fast as the engine computes it. The first
/// one is only for what happens when a link becomes slower.
constexpr std::array<double, 5> kRelativeLinks{0.1, 0.3, 1, 3, 10};
constexpr size_t kTenth = 0, kEven = 2;
constexpr std::array<const char*, kPrefillWays> kWayNames{"compute all", "load all",    "cut short",
                                                          "token split", "input split", "planned"};

std::string rate_text(double link) {
  return link == 0 ? "no limit" : fixed(link / 1e6, 1);
}

class PlanBench {
 public:
  PlanBench(const BenchOptions& options, const Globals& globals)
      : options_(options), talk_(!globals.json) {}
  Status run();
  Json to_json() const;
  std::string to_text() const;
  Status plot() const;
  const std::vector<Target>& targets() const { return targets_; }

 private:
  Status disturb(PlanSweep* sweep);

  const BenchOptions options_;
  const bool talk_;
  std::unique_ptr<PrefillRig> rig_;
  std::vector<PlanCase> cases_;
  std::vector<Target> targets_;
};

Status PlanBench::disturb(PlanSweep* sweep) {
  const std::pair<Disturbance, const char*> all[] = {
      {Disturbance::slows_down, "the link slows down to a tenth"},
      {Disturbance::hangs, "the node hangs"},
      {Disturbance::dies, "the node dies"}};
  for (const auto& [what, name] : all) {
    const size_t link = what == Disturbance::slows_down ? kTenth : kEven;
    TERRACE_ASSIGN_OR_RETURN(const double slower, sweep->disturbed(link, what, kEven));
    targets_.push_back({std::string("time when ") + name + ", relative to computing", slower,
                        Target::Sense::at_most, kDisturbedMax});
  }
  return ok_status();
}

Status PlanBench::run() {
  const bool multi_head = options_.model == "multi-head";
  TERRACE_ASSIGN_OR_RETURN(
      rig_, PrefillRig::create(multi_head ? builtin_multi_head_model(1) : builtin_model(1),
                               options_.prompt_tokens));
  const std::vector<uint32_t> prompt(options_.prompt_tokens, 'a');
  TERRACE_ASSIGN_OR_RETURN(const double even, rig_->even_rate(prompt));
  PlanSweepOptions sweep;
  sweep.rounds = options_.rounds;
  sweep.prompt_tokens = {options_.prompt_tokens / 4, options_.prompt_tokens};
  for (const double relative : kRelativeLinks) {
    sweep.links.push_back(std::max(relative * even, kLinkRateMin));
  }
  sweep.links.push_back(0);
  sweep.first_link = kTenth + 1;
  TERRACE_RETURN_IF_ERROR(rig_->start_node(sweep.links, options_.directory));
  Progress progress("plan",
                    (sweep.links.size() - sweep.first_link) * sweep.prompt_tokens.size() *
                        sweep.hit_shares.size(),
                    talk_);
  PlanSweep measured(rig_.get(), sweep, &progress);
  TERRACE_ASSIGN_OR_RETURN(cases_, measured.run());
  targets_ = plan_targets(cases_, {rig_->token_bytes(), rig_->engine().config().layers});
  const auto differ = std::ranges::count(cases_, false, &PlanCase::same_logits);
  targets_.push_back({"cases in which a way gave other logits", static_cast<double>(differ),
                      Target::Sense::at_most, 0});
  return disturb(&measured);
}

Json PlanBench::to_json() const {
  Json cases = Json::array();
  for (const PlanCase& one : cases_) {
    Json seconds = Json::object();
    for (size_t way = 0; way < kPrefillWays; ++way) {
      const double median = one.seconds(static_cast<PrefillWay>(way));
      if (median > 0) seconds[kWayNames[way]] = median;
    }
    Json slower = Json::array();
    for (const double ratio : one.relative(PrefillWay::planned)) slower.push_back(ratio);
    cases.push_back({{"link_bytes_per_s", one.link},
                     {"prompt_tokens", one.tokens},
                     {"stored_tokens", one.stored_tokens},
                     {"seconds", seconds},
                     {"loaded_tokens", one.loaded_tokens()},
                     {"planned_relative_to_computing", slower},
                     {"same_logits", one.same_logits}});
  }
  Json out = {{"command", "bench plan"}, {"ok", true}, {"model", options_.model}};
  out["cases"] = cases;
  out["bars"] = json_of(targets_);
  out["held"] = all_held(targets_);
  out["machine"] = machine_facts();
  return out;
}

std::string PlanBench::to_text() const {
  std::vector<std::string> header = {"link MB/s", "tokens", "stored"};
  std::vector<size_t> ways;
  for (size_t way = 0; way < kPrefillWays; ++way) {
    if (cases_.front().seconds(static_cast<PrefillWay>(way)) == 0) continue;
    ways.push_back(way);
    header.push_back(std::string(kWayNames[way]) + " s");
  }
  header.emplace_back("loaded");
  header.emplace_back("worst");
  Table table(header);
  for (const PlanCase& one : cases_) {
    std::vector<std::string> row = {rate_text(one.link), human_count(one.tokens),
                                    human_count(one.stored_tokens)};
    for (const size_t way : ways) {
      row.push_back(fixed(one.seconds(static_cast<PrefillWay>(way)), 3));
    }
    row.push_back(human_count(static_cast<uint64_t>(one.loaded_tokens())));
    const std::vector<double> slower = one.relative(PrefillWay::planned);
    row.push_back(fixed(*std::max_element(slower.begin(), slower.end()), 2));
    table.add(row);
  }
  return table.text() + "\n" + text_of(targets_);
}

/// The longest prompt, fully stored.
Status PlanBench::plot() const {
  Plot plot;
  plot.title = "Time to the first token of " + human_count(options_.prompt_tokens) + " tokens";
  plot.x_label = "link, MB/s";
  plot.y_label = "s";
  plot.log_x = plot.log_y = true;
  for (const char* name : kWayNames) plot.lines.push_back({name, {}});
  plot.lines.back().thick = true;
  for (const PlanCase& one : cases_) {
    if (one.link == 0 || one.tokens != options_.prompt_tokens || !one.all_stored) {
      continue;
    }
    for (size_t way = 0; way < kPrefillWays; ++way) {
      const double median = one.seconds(static_cast<PrefillWay>(way));
      if (median > 0) plot.lines[way].points.emplace_back(one.link / 1e6, median);
    }
  }
  std::erase_if(plot.lines, [](const PlotLine& line) { return line.points.empty(); });
  return draw_png(plot, options_.plot);
}
}  // namespace

int bench_plan(const BenchOptions& options, const Globals& globals) {
  PlanBench bench(options, globals);
  Status status = bench.run();
  if (status.ok()) {
    globals.json ? print_json(bench.to_json())
                 : static_cast<void>(std::fputs(bench.to_text().c_str(), stdout));
    if (!options.plot.empty()) status = bench.plot();
  }
  if (!status.ok()) {
    report_failure(globals, "bench plan", status);
    return kExitError;
  }
  return options.check ? exit_code_of(bench.targets()) : kExitOk;
}
}  // namespace terrace
