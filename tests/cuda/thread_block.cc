#include "tests/cuda/thread_block.h"

#include <ucontext.h>

#include <array>
#include <cstddef>

terrace::stand_in::Index threadIdx, blockIdx, blockDim, gridDim;  // NOLINT: CUDA's names

namespace terrace::stand_in {
namespace {

/// swapcontext() makes a system call, and a launch switches about 100,000 times. So it only gives
/// each fiber its stack.
using Place = std::array<void*, 5>;
[[gnu::noinline]] void jump(Place* to) {
  __builtin_longjmp(to->data(), 1);
}
void save_and_jump(Place* to, Place* from) {
  if (__builtin_setjmp(from->data()) == 0) jump(to);
}
/// Volatile, or the compiler would look into the function and conclude that it changes no variable.
void (*volatile switch_to)(Place* to, Place* from) = save_and_jump;

struct Barrier {
  unsigned arrived = 0;
  uint64_t rounds = 0;
};
struct Fiber {
  Place place{};
  bool ended = true;
  const Barrier* waits_at = nullptr;
  uint64_t round = 0;    // of that barrier
  unsigned reached = 0;  // barriers
  bool can_run() const { return !ended && (waits_at == nullptr || waits_at->rounds > round); }
};

constexpr size_t kThreadsMax = 1024,
                 kStackBytes = 65536 + 320;  // the rest spreads them in the cache
alignas(64) std::array<std::array<std::byte, kStackBytes>, kThreadsMax> stacks;
std::array<Fiber, kThreadsMax> fibers;
std::array<Barrier, 1 + kThreadsMax / 32> barriers;  // the block's, and one for each warp
Place scheduler;
ucontext_t first_entry;
const std::function<void()>* body = nullptr;
unsigned fibers_made = 0, skipped = 0, blocks_run = 0;

void fiber_main() {
  Fiber& self = fibers[fibers_made];
  while (true) {
    self.ended = true;
    switch_to(&scheduler, &self.place);
    (*body)();
  }
}

[[gnu::noinline]] void make_fiber() {
  (void)::getcontext(&first_entry);
  first_entry.uc_stack = {stacks[fibers_made].data(), 0, kStackBytes};
  ::makecontext(&first_entry, fiber_main, 0);
  (void)::setcontext(&first_entry);
}
void save_and_make() {
  if (__builtin_setjmp(scheduler.data()) == 0) make_fiber();
}
void (*volatile add_fiber)() = save_and_make;

bool run_block(unsigned threads) {
  for (; fibers_made < threads; ++fibers_made) add_fiber();
  barriers = {};
  for (unsigned t = 0; t < threads; ++t) fibers[t] = {fibers[t].place, false};
  const bool upwards = blocks_run++ % 2 == 0;
  for (unsigned left = threads; left > 0;) {
    bool ran = false;
    for (unsigned i = 0; i < threads; ++i) {
      threadIdx.x = upwards ? i : threads - 1 - i;
      Fiber& fiber = fibers[threadIdx.x];
      if (!fiber.can_run()) continue;
      ran = true;
      switch_to(&fiber.place, &scheduler);
      if (fiber.ended) --left;
    }
    if (!ran) {
      fibers_made = 0;  // they stand in the middle of the kernel
      return false;
    }
  }
  return true;
}
}  // namespace

void barrier(unsigned id, unsigned threads) {
  Fiber& self = fibers[threadIdx.x];
  if (++self.reached == skipped) return;
  Barrier& at = barriers.at(id);
  self.waits_at = &at;
  self.round = at.rounds;
  if (++at.arrived == threads) at = {0, at.rounds + 1};
  switch_to(&scheduler, &self.place);
}

bool run_grid(const Grid& grid, const std::function<void()>& kernel) {
  body = &kernel;
  skipped = grid.skipped_barrier;
  gridDim.x = grid.blocks;
  blockDim.x = grid.threads;
  for (blockIdx.x = 0; blockIdx.x < grid.blocks; ++blockIdx.x) {
    if (!run_block(grid.threads)) return false;
  }
  return true;
}
}  // namespace terrace::stand_in
