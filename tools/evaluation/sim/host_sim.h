// Simulates users on one host: one engine with continuous batching, and its node. Each user waits
// for the whole answer, pauses, and sends the next turn. Deterministic. No I/O, no clock.
#pragma once
#include <cstdint>
#include <functional>
#include <span>

#include "tools/evaluation/sim/saving_model.h"
#include "tools/evaluation/sim/user_sessions.h"

namespace terrace {

struct SimulatedHost {
  SavingModel model;
  uint32_t block_tokens = 512;  // of the trace
  double gpu_bytes = 0;         // for KV; at least gpu_bytes_min()
  double dram_bytes = 0;
  double nvme_bytes = 0;
  uint64_t context_tokens = 131'072;   // a longer prompt loses its end
  uint64_t step_tokens = 2048;         // that one step computes at most
  double weights_s = 0.006;            // of each step, to read the weights
  double memory_bytes_per_s = 2.7e12;  // at which each step reads the KV of its requests
};

/// Of the steady state.
struct HostFigures {
  uint32_t users = 0;
  double first_token_s = 0;  // at the percentile, with the wait for the engine
  double tokens_per_s = 0;   // of prompts and answers
  double hit_share = 0;      // of the prompts' tokens, with the hits on the GPUs
  double nvme_bytes_per_day = 0;
};

/// For the longest prompt within the context, and one block of its answer.
double gpu_bytes_min(std::span<const UserSession> sessions, const SimulatedHost& host);

/// `sessions`: at least one. `users`: at least 1.
HostFigures simulate_host(std::span<const UserSession> sessions, const SimulatedHost& host,
                          uint32_t users, double percentile, uint64_t seed);

inline constexpr uint32_t kHostUsersMax = 4096;

/// The most users that `simulate` serves within `goal_s`, to about 3 %. If even one user misses
/// the goal, the result has that user's figures and `users` 0.
HostFigures most_users(const std::function<HostFigures(uint32_t users)>& simulate, double goal_s);
}  // namespace terrace
