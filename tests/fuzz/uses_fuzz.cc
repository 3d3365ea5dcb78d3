// Goal: no bytes in the file USES crash its parser or the policy that restores the statistics, or
// make the policy compute an infinite, negative or undefined value of an object. Method: every
// input is tried unchanged and with a corrected checksum. Accepted input must encode to the same
// bytes, and the policy then uses it.
#include <algorithm>
#include <cmath>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <string>

#include "base/check.h"
#include "base/system/crc32c.h"
#include "storage/maintenance/reuse_stats_file.h"
#include "storage/policy/policy_kind.h"

namespace terrace {
namespace {

void try_recall(PolicyKind kind, const ReuseStats& memory, Nanos taken, Nanos now) {
  const std::unique_ptr<EvictionPolicy> made = make_policy(kind);
  EvictionPolicy& policy = *made;
  if (!policy.recall(memory, taken)) return;
  for (uint32_t id = 0; id < 8; ++id) {
    const uint64_t name = id < memory.objects.size() ? memory.objects[id].name : id;
    policy.known_again(id, {.name = name, .bytes = 4096, .recompute_s = 0.01}, now);
    policy.entered(Tier::nvme, 0, id);
  }
  policy.recall_over();
  for (uint32_t id = 0; id < 8; ++id) {
    TERRACE_CHECK(std::isfinite(policy.value(id, now)) && policy.value(id, now) >= 0);
    policy.used(id, now + seconds(id));
    TERRACE_CHECK(policy.facts(id, now).uses > 0);
  }
}

void try_file(const std::string& bytes) {
  const StatusOr<ReuseStatsFile> file = decode_uses(bytes);
  if (!file.ok()) return;
  TERRACE_CHECK(encode_uses(*file) == bytes);
  for (const PolicyKind kind : {PolicyKind::value, PolicyKind::learned}) {
    try_recall(kind, file->memory, seconds(5), seconds(5));
    try_recall(kind, file->memory, seconds(-100'000'000), Nanos(0));
  }
}

/// Few statistics, so that the file fits into a seed. `model` has the counts of one histogram only.
ReuseStatsFile sample(bool objects) {
  ReuseStatsFile file;
  file.taken_s = 1'700'000'000;
  file.memory.left_out = objects ? 1 : 0;
  if (objects) file.memory.objects = {{1, 1000, {2, 5}}, {77, ~uint32_t{0}, {300, 63}}};
  file.memory.model = GapHistogram().counts();
  return file;
}
}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const uint8_t* data, size_t size) {
  std::string bytes(reinterpret_cast<const char*>(data), size);
  try_file(bytes);
  if (bytes.size() < 4) return 0;
  const uint32_t crc = crc32c(std::as_bytes(std::span(bytes.data(), bytes.size() - 4)));
  std::memcpy(bytes.data() + bytes.size() - 4, &crc, 4);
  try_file(bytes);
  return 0;
}

extern "C" size_t TerraceFuzzSeed(size_t i, uint8_t* out, size_t out_max) {
  if (i >= 2) return 0;
  const std::string bytes = encode_uses(sample(i == 1));
  TERRACE_CHECK(bytes.size() <= out_max);
  std::copy(bytes.begin(), bytes.end(), out);
  return bytes.size();
}
}  // namespace terrace
