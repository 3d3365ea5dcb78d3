// Goal: the decode kernel agrees with the CPU on whole and on damaged planes, and reads no page
// beside a part. Method: one launch of many planes under the stand-in driver. Each part begins or
// ends near a page that cannot be read.
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <span>
#include <vector>

#include "base/check.h"
#include "kernels/codec/cases.h"
#include "tests/cuda/stand_in_fixture.h"
#include "tools/cli/hardware/gpu_rig.h"

namespace terrace::e2e {
namespace {

/// Pinned memory with a page that cannot be read on each side of each part.
class FencedParts {
 public:
  explicit FencedParts(EngineDevice* device) : device_(*device) {
    TERRACE_CHECK(mapping_ != MAP_FAILED);
  }
  ~FencedParts() {
    for (const auto pages : pinned_) device_.unregister_host(pages);
    ::munmap(mapping_, kBytes);
  }

  const std::byte* add(const std::vector<std::byte>& part, split::Dice* dice) {
    const auto page = static_cast<size_t>(::getpagesize());
    const size_t gap = dice->below(2) == 0 ? 0 : dice->below(128);
    const std::span pages(static_cast<std::byte*>(mapping_) + used_ + page,
                          (part.size() + gap + page) / page * page);
    used_ += page + pages.size();
    TERRACE_CHECK(used_ < kBytes);
    TERRACE_CHECK(::mprotect(pages.data(), pages.size(), PROT_READ | PROT_WRITE) == 0);
    std::ranges::fill(pages, static_cast<std::byte>(dice->below(256)));
    std::byte* const at =
        pages.data() + (dice->below(2) == 0 ? gap : pages.size() - part.size() - gap);
    std::ranges::copy(part, at);
    TERRACE_CHECK(device_.register_host(pages, HostAccess::read_write).ok());
    pinned_.push_back(pages);
    return at;
  }

 private:
  static constexpr size_t kBytes = size_t{1} << 30;
  EngineDevice& device_;
  void* const mapping_ = ::mmap(nullptr, kBytes, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
  size_t used_ = 0;
  std::vector<std::span<std::byte>> pinned_;
};

/// Half of the cases stay whole.
void maybe_damage(split::Case* made, split::Dice* dice) {
  const auto any_of = [dice](const std::vector<std::byte>& part) {
    return dice->below(static_cast<uint32_t>(part.size()));
  };
  const uint32_t kind = dice->below(10);
  if (kind == 0) made->cold.resize(1 + any_of(made->cold) * 3 / 2);
  if (kind == 1) made->cold[any_of(made->cold)] ^= std::byte{0x5A};
  if (kind == 2) made->hot[any_of(made->hot)] ^= std::byte{0x5A};
  if (kind == 3) {
    for (std::byte& byte : made->hot) byte = static_cast<std::byte>(dice->below(256));
  }
  if (kind == 4) {  // only escapes, which give the longest tiles
    std::ranges::fill(made->hot, std::byte{0});
    std::ranges::fill(made->cold, std::byte{0});
  }
}

using CudaDecoderTest = StandInTest;

TEST_F(CudaDecoderTest, agrees_with_the_cpu_on_whole_and_damaged_parts_beside_unmapped_pages) {
  constexpr uint32_t kPlanes = 600;
  const auto rig = *GpuRig::open(0, 0);
  rig->device()->limit_processors(2);  // so each team gets planes of all kinds
  FencedParts parts(rig->device().get());
  const std::span table(reinterpret_cast<DecodeJob*>(rig->host().data()), kPlanes);
  std::vector<std::vector<uint16_t>> wanted(kPlanes), got(kPlanes);
  std::vector<DecodeJob> on_cpu(kPlanes);
  split::Dice dice(1);
  for (uint32_t i = 0; i < kPlanes; ++i) {
    split::Case made = i % 3 == 0 ? split::random_fp8_case(i) : split::random_case(i);
    made.encode(instruction_sets().front());
    maybe_damage(&made, &dice);
    const bool exact = dice.below(4) != 0;
    on_cpu[i] = made.job(exact, &wanted[i]);
    decode_planes({&on_cpu[i], 1}, InstructionSet::scalar);
    table[i] = made.job(exact, &got[i]);
    table[i].damaged = 7;
    table[i].hot = parts.add(made.hot, &dice);
    if (made.marks() != nullptr) table[i].marks = parts.add(made.mark_bytes, &dice);
    if (exact) table[i].cold = parts.add(made.cold, &dice);
  }
  const int64_t launches = stand_in_count("terrace_decode_planes");
  ASSERT_EQ(rig->finish(rig->device()->decode(rig->stream(), table)).message(), "");
  EXPECT_EQ(stand_in_count("terrace_decode_planes"), launches + 1);
  uint32_t damaged = 0;
  for (uint32_t i = 0; i < kPlanes; ++i) {
    ASSERT_EQ(table[i].damaged, on_cpu[i].damaged) << i;
    ASSERT_TRUE(table[i].damaged == 1 || got[i] == wanted[i]) << i;
    damaged += table[i].damaged;
  }
  EXPECT_GT(damaged, kPlanes / 8);
  EXPECT_LT(damaged, kPlanes / 2);
}
}  // namespace
}  // namespace terrace::e2e
