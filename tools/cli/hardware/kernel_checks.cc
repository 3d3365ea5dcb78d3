#include "tools/cli/hardware/kernel_checks.h"

#include <algorithm>
#include <cstring>
#include <string>
#include <vector>

#include "base/limits.h"
#include "base/system/crc32c.h"
#include "base/system/prng.h"
#include "kernels/codec/cases.h"
#include "kernels/documents/cases.h"
#include "kernels/documents/kernels.h"

namespace terrace {
namespace {

constexpr uint64_t kCaseBytes = 8 * kMiB;  // of each memory; tables come behind them

Status differs(const std::string& what) {
  return error(StatusCode::kDataLoss, what + " differs from the CPU's");
}

/// Copies rows behind the cases in the host's memory.
template <class Row>
std::span<Row> pinned_table(const GpuRig& rig, const std::vector<Row>& rows) {
  const std::span table(reinterpret_cast<Row*>(&rig.host()[3 * kCaseBytes]), rows.size());
  std::ranges::copy(rows, table.begin());
  return table;
}

struct Stretch {
  uint64_t offset, bytes;
};
/// Most are short, so that a launch has many. Half are aligned. Gaps lie between them.
std::vector<Stretch> random_stretches() {
  Prng random(5);
  std::vector<Stretch> all;
  for (uint64_t at = 0; at + 2 * kCrcUnitBytes < kCaseBytes;) {
    at = random.below(2) == 0 ? (at + 16) / 16 * 16 : at + 1 + random.below(16);
    const uint64_t longest = random.below(16) == 0  ? kCrcUnitBytes
                             : random.below(2) == 0 ? 48
                                                    : 4096;
    all.push_back({at, 1 + random.below(longest)});
    at += all.back().bytes;
  }
  return all;
}

enum class Decoding : uint8_t { exact, hot, cut };

Status check_decoding(const GpuRig& rig, Decoding how) {
  std::vector<DecodeJob> jobs;
  std::vector<uint16_t> wanted;  // of all planes
  std::byte* parts = &rig.host()[2 * kCaseBytes];
  const auto pinned = [&parts](const std::vector<std::byte>& part) {
    return part.empty() ? nullptr : std::exchange(parts, std::ranges::copy(part, parts).out);
  };
  for (uint64_t seed = 0; seed < 80; ++seed) {
    split::Case made = seed % 4 == 3 ? split::random_fp8_case(seed) : split::random_case(seed);
    made.encode(InstructionSet::scalar);
    std::vector<uint16_t> values;
    DecodeJob job = made.job(how != Decoding::hot, &values);
    decode_planes({&job, 1}, InstructionSet::scalar);
    job.values = &rig.memory()[2 * wanted.size()];
    job.hot = pinned(made.hot);
    job.marks = pinned(made.mark_bytes);
    if (job.cold != nullptr) job.cold = pinned(made.cold);
    job.cold_bytes -= how == Decoding::cut ? 1 : 0;
    job.damaged = 7;
    jobs.push_back(job);
    wanted.insert(wanted.end(), values.begin(), values.end());
  }
  const uint64_t bytes = 2 * wanted.size();
  TERRACE_CHECK(bytes <= 2 * kCaseBytes && parts <= &rig.host()[3 * kCaseBytes]);
  std::fill_n(reinterpret_cast<uint16_t*>(rig.host().data()), wanted.size(), split::Case::kGap);
  TERRACE_RETURN_IF_ERROR(rig.upload(bytes));
  const std::span table = pinned_table(rig, jobs);
  TERRACE_RETURN_IF_ERROR(rig.finish(rig.device()->decode(rig.stream(), table)));
  const auto marked = [how](const DecodeJob& job) {
    return job.damaged == (how == Decoding::cut ? 1U : 0U);
  };
  if (!std::ranges::all_of(table, marked)) return differs("the decoder's report of damage");
  if (how == Decoding::cut) return ok_status();
  TERRACE_RETURN_IF_ERROR(rig.download(bytes));
  return std::memcmp(rig.host().data(), wanted.data(), bytes) == 0 ? ok_status()
                                                                   : differs("a decoded plane");
}
}  // namespace

Status check_copy_kernel(const GpuRig& rig) {
  const std::span<std::byte> first = rig.host().first(kCaseBytes),
                             second = rig.host().subspan(kCaseBytes, kCaseBytes);
  std::memset(first.data(), 0, kCaseBytes);
  TERRACE_RETURN_IF_ERROR(rig.upload(kCaseBytes));
  Prng(1).fill(first);
  std::vector<std::byte> wanted(kCaseBytes);
  std::vector<CopyPiece> in, out;
  for (const auto [at, bytes] : random_stretches()) {
    std::memcpy(&wanted[at], &first[at], bytes);
    in.push_back({&rig.memory()[at], &first[at], bytes});
    out.push_back({&second[at], &rig.memory()[at], bytes});
  }
  TERRACE_RETURN_IF_ERROR(rig.finish(rig.device()->copy(rig.stream(), pinned_table(rig, in))));
  TERRACE_RETURN_IF_ERROR(rig.download(kCaseBytes));
  if (!std::ranges::equal(first, wanted)) return differs("a scatter");
  std::memset(second.data(), 0, kCaseBytes);
  TERRACE_RETURN_IF_ERROR(rig.finish(rig.device()->copy(rig.stream(), pinned_table(rig, out))));
  return std::ranges::equal(second, wanted) ? ok_status() : differs("a gather");
}

Status check_checksum_kernel(const GpuRig& rig) {
  Prng(2).fill(rig.host().first(kCaseBytes));
  TERRACE_RETURN_IF_ERROR(rig.upload(kCaseBytes));
  const std::vector<Stretch> stretches = random_stretches();
  std::vector<ChecksumPiece> rows;
  rows.reserve(stretches.size());
  for (const auto [at, bytes] : stretches)
    rows.push_back({&rig.memory()[at], static_cast<uint32_t>(bytes)});
  const std::span table = pinned_table(rig, rows);
  TERRACE_RETURN_IF_ERROR(rig.finish(rig.device()->checksum(rig.stream(), table)));
  for (size_t i = 0; i < table.size(); ++i) {
    const auto [at, bytes] = stretches[i];
    if (table[i].crc != crc32c(rig.host().subspan(at, bytes)))
      return differs("the CRC32C of " + std::to_string(bytes) + " bytes at " + std::to_string(at));
  }
  return ok_status();
}

Status check_decode_kernel(const GpuRig& rig) {
  for (const Decoding how : {Decoding::exact, Decoding::hot, Decoding::cut})
    TERRACE_RETURN_IF_ERROR(check_decoding(rig, how));
  return ok_status();
}

Status check_document_kernels(const GpuRig& rig) {
  Status first;
  kernels::visit_cases(
      [&](const std::string& name, std::vector<std::byte> bytes, const auto& job_at) {
        std::ranges::copy(bytes, rig.host().begin());
        kernels::run_on_cpu(job_at(bytes.data()));
        Status ran = rig.upload(bytes.size());
        if (ran.ok()) {
          ran = rig.finish(
              kernels::start_on_gpu(job_at(rig.memory().data()), rig.ordinal(), rig.stream()));
        }
        if (ran.ok()) ran = rig.download(bytes.size());
        if (ran.ok() && !std::ranges::equal(bytes, rig.host().first(bytes.size())))
          ran = differs(name);
        first.update(ran);
      });
  return first;
}
}  // namespace terrace
