// The results of a demo, and their output.
#pragma once
#include <array>
#include <cstdint>
#include <string>
#include <vector>

#include "base/chunk_key.h"
#include "base/clock.h"
#include "tools/cli/output.h"

namespace terrace {

/// The result of one question, asked cold (without stored KV) and warm (with KV from the node).
struct Asked {
  std::string document;
  std::string question;
  uint32_t prompt_tokens = 0;
  std::array<uint32_t, kTierCount> hit_tokens{};  // by the tier that they were loaded from
  Nanos cold{0};                                  // time to the first token, median
  Nanos warm{0};
  uint64_t bytes = 0;  // loaded and verified
  bool bit_identical = false;

  uint32_t hits() const {
    uint32_t all = 0;
    for (const uint32_t tokens : hit_tokens) all += tokens;
    return all;
  }
};

struct DemoCheck {
  std::string name;
  bool held = false;
  std::string detail;
};

struct DemoReport {
  std::string documents;  // their directory
  std::string model;
  std::string stored;        // describes the stored KV
  std::vector<Asked> first;  // with KV from DRAM
  std::vector<Asked> again;  // after the kill, with KV from NVMe
  std::vector<DemoCheck> checks;

  bool held() const;
  void add(std::string name, bool held, std::string detail) {
    checks.push_back({std::move(name), held, std::move(detail)});
  }
};

/// Prints the results of a demo as they arrive, and collects them in a report.
class DemoTeller {
 protected:
  explicit DemoTeller(bool talk) : talk_(talk) {}
  ~DemoTeller() = default;
  void say(const std::string& text) const;
  void check(std::string name, bool held, std::string detail);

  const bool talk_;
  DemoReport report_;
};

/// A table with a row for each question.
std::string to_text(const std::vector<Asked>& asked);
std::string to_text(const DemoCheck& check);
/// The last line of the output.
std::string summary_of(const DemoReport& report);
Json json_of(const DemoCheck& check);
Json to_json(const DemoReport& report);
}  // namespace terrace
