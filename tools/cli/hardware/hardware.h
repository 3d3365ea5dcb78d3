// `terrace doctor --hardware`: verifies each path between a GPU and a node of its own, and measures
// it beside its ceiling.
#pragma once
#include <cstdint>
#include <string>
#include <vector>

#include "tools/cli/json.h"
#include "tools/cli/verdict.h"

namespace terrace {

inline constexpr const char* kSendReport = "send the report to the developers of Terrace";

struct HardwareReport {
  std::vector<Check> checks;
  Json figures = Json::array();  // the numbers of the checks, by their names
};

/// The fallbacks that each GPU's attributes show. It is quick, and takes no memory of a GPU. Empty
/// without an NVIDIA driver.
std::vector<Check> check_gpus();

/// Each measurement moves `bytes` of KV, 1 to kKeysPerRequestMax times kHardwareChunkBytes. It
/// needs about ten times that of the GPU's memory. Blocks for about a minute, and names each step
/// on stderr. Its clients get `transport_options`.
HardwareReport check_hardware(int ordinal, uint64_t bytes, const std::string& transport_options);
inline constexpr uint64_t kHardwareChunkBytes = uint64_t{1} << 20;
}  // namespace terrace
