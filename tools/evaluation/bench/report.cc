#include "tools/evaluation/bench/report.h"

#include <sys/sysinfo.h>
#include <sys/utsname.h>

#include <cmath>
#include <cstdio>
#include <fstream>

#include "base/system/machine_memory.h"
#include "base/version.h"

namespace terrace {
namespace {
std::string cpu_model() {
  std::ifstream info("/proc/cpuinfo");
  for (std::string line; std::getline(info, line);) {
    if (line.starts_with("model name")) return line.substr(line.find(':') + 2);
  }
  return "unknown";
}

/// Enough digits for a rate of any size.
std::string figure_text(double value) {
  if (std::isnan(value)) return "not measured";
  return fixed(value, value < 0.01 ? 5 : value < 100 ? 3 : 0);
}

Json json_of(const Figure& figure) {
  return {{"gb_per_s", figure.gb_per_s}, {"cpu_s_per_gb", figure.cpu_s_per_gb}};
}

/// Has also the ceiling, if the benchmark has one and could not measure it.
std::vector<std::string> unmeasured_of(const BenchReport& report) {
  std::vector<std::string> all = report.unmeasured;
  if (!report.has_its_ceiling()) all.push_back("ceiling: " + report.ceiling_name);
  return all;
}
}  // namespace

Json& Rounds::round(size_t number) {
  if (rounds_.size() < number) rounds_.push_back({{"round", number}});
  return rounds_[number - 1];
}

void Rounds::add(const std::string& field, const Figure& figure) {
  figures_[field].push_back(figure);
  round(figures_[field].size())[field] = json_of(figure);
}

void Rounds::add(const std::string& field, double value) {
  values_[field].push_back(value);
  round(values_[field].size())[field] = value;
}

Json Rounds::to_json() const {
  Json list = Json::array();
  for (const Json& each : rounds_) list.push_back(each);
  return list;
}

double percentile_us(const Latencies& latencies, double per_mille) {
  return latencies.count() == 0 ? kNotMeasured : microseconds_of(latencies.percentile(per_mille));
}

Json machine_facts() {
  utsname names{};
  ::uname(&names);
#ifdef __OPTIMIZE__
  const bool optimized = true;
#else
  const bool optimized = false;
#endif
  return {{"kernel", std::string(names.sysname) + " " + names.release},
          {"cpu", cpu_model()},
          {"cores", ::get_nprocs()},
          {"memory_bytes", machine_memory_bytes()},
          {"version", kVersion},
          {"optimized", optimized}};
}

Json json_of(std::span<const Target> targets) {
  Json list = Json::array();
  for (const Target& target : targets) {
    list.push_back({{"what", target.what},
                    {"value", target.value},
                    {"limit", target.limit},
                    {"sense", target.sense == Target::Sense::at_least ? "at least" : "at most"},
                    {"held", target.held()}});
  }
  return list;
}

std::string text_of(std::span<const Target> targets, std::span<const std::string> unmeasured) {
  if (targets.empty() && unmeasured.empty()) return "";
  Table verdicts({"target", "value", "limit", "held"});
  for (const Target& target : targets) {
    verdicts.add(
        {target.what, figure_text(target.value),
         (target.sense == Target::Sense::at_least ? ">= " : "<= ") + figure_text(target.limit),
         std::isnan(target.value) ? "?"
         : target.held()          ? "yes"
                                  : "NO"});
  }
  for (const std::string& what : unmeasured) verdicts.add({what, "not measured", "", "?"});
  return verdicts.text();
}

int exit_code_of(std::span<const Target> targets, std::span<const std::string> unmeasured) {
  bool measured = unmeasured.empty();
  for (const Target& target : targets) {
    if (std::isnan(target.value)) {
      measured = false;
    } else if (!target.held()) {
      return kExitNo;
    }
  }
  return measured ? kExitOk : kExitError;
}

Json BenchReport::to_json() const {
  Json tiers = Json::object();
  for (size_t i = 0; i < kTierCount; ++i) tiers[name_of(static_cast<Tier>(i))] = tier_bytes[i];
  Json others = Json::object();
  for (const auto& [line, figure] : beside) others[line] = json_of(figure);
  Json json = {{"name", name},
               {"gb_per_s", ours.gb_per_s},
               {"ceiling_gb_per_s", ceiling.gb_per_s},
               {"ceiling", ceiling_name},
               {"ratio", ratio_of(ours.gb_per_s, ceiling.gb_per_s)},
               {"cpu_s_per_gb", ours.cpu_s_per_gb},
               {"ceiling_cpu_s_per_gb", ceiling.cpu_s_per_gb},
               {"operations", latencies.count()},
               {"p50_us", percentile_us(latencies, 500)},
               {"p99_us", percentile_us(latencies, 990)},
               {"p999_us", percentile_us(latencies, 999)},
               {"bytes_verified", bytes_verified},
               {"bytes_verified_by", bytes_verified_by},
               {"tier_bytes", tiers},
               {"held", held()},
               {"bars", json_of(targets)},
               {"unmeasured", unmeasured_of(*this)},
               {"beside", others},
               {"rounds", rounds.to_json()}};
  json.update(extra);
  json["machine"] = machine_facts();
  return json;
}

std::string BenchReport::to_text() const {
  if (!tables.empty()) return tables + "\n" + text_of(targets, unmeasured_of(*this));
  Table speeds({name, "GB/s", "CPU s/GB"});
  speeds.add({"terrace", figure_text(ours.gb_per_s), figure_text(ours.cpu_s_per_gb)});
  for (const auto& [line, figure] : beside) {
    speeds.add({line, figure_text(figure.gb_per_s), figure_text(figure.cpu_s_per_gb)});
  }
  std::string text = std::isnan(ours.gb_per_s) ? name + "\n" : speeds.text();
  text += "\noperations: " + human_count(latencies.count()) + ", p50 " +
          human_duration(latencies.percentile(500)) + ", p99 " +
          human_duration(latencies.percentile(990)) + ", p99.9 " +
          human_duration(latencies.percentile(999)) + "\n";
  text += "verified: " + human_bytes(bytes_verified) + " by " + bytes_verified_by + "; from";
  for (size_t i = 0; i < kTierCount; ++i) {
    if (tier_bytes[i] == 0) continue;
    text += " " + std::string(name_of(static_cast<Tier>(i))) + " " + human_bytes(tier_bytes[i]);
  }
  text += "\n";
  for (const auto& [field, value] : extra.fields()) {
    text += field + ": " + value + "\n";
  }
  return text + "\n" + text_of(targets, unmeasured_of(*this));
}

int print_report(const BenchReport& report, const Globals& globals, bool check) {
  if (globals.json) {
    print_json(report.to_json());
  } else {
    std::fputs(report.to_text().c_str(), stdout);
  }
  return check ? exit_code_of(report.targets, unmeasured_of(report)) : kExitOk;
}
}  // namespace terrace
