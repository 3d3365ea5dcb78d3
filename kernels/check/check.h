// Shared by the parts of gpu_check: the table of results, timing, and a second process that owns
// the memory which this one maps read-only. Single-threaded.
#pragma once
#include <cuda_runtime_api.h>
#include <sys/types.h>

#include <cstddef>
#include <cstdint>
#include <functional>
#include <span>
#include <string>
#include <vector>

#include "kernels/device_memory.h"

namespace terrace::gpu_check {

/// Prints rows as they are added and counts failed checks.
class Table {
 public:
  void section(const std::string& title);
  /// A check that passes or fails.
  void check(const std::string& what, bool held, const std::string& detail = {});
  /// Prints a finding that cannot fail.
  void note(const std::string& what, const std::string& found);
  /// Prints GB/s and the ratio to a ceiling. `least` is the bar for the ratio; 0: no bar.
  void rate(const std::string& what, double gb_per_s, double ratio, double least);
  int failures() const { return failures_; }

 private:
  int failures_ = 0;
};

/// Ends the program with a message. For calls that should never fail.
void must(cudaError_t code, const char* what);
void must(const DeviceResult& status);

/// The median over `rounds` of the seconds per call of `work`. Each round makes `calls` calls and
/// waits for `stream`; one round before them is not counted.
double seconds_per_call(int rounds, int calls, cudaStream_t stream,
                        const std::function<void()>& work);

/// Bytes that depend on the seed only, so that two processes can compare them.
void fill(std::span<std::byte> out, uint64_t seed);
std::vector<std::byte> content(size_t bytes, uint64_t seed);

/// Another process with a sealed memory file that is mapped here read-only, like a node's slab.
/// Create it before the first call of CUDA, because a process that uses CUDA cannot fork.
class Owner {
 public:
  explicit Owner(size_t bytes);
  Owner(const Owner&) = delete;
  Owner& operator=(const Owner&) = delete;
  ~Owner();
  std::span<const std::byte> memory() const { return memory_; }
  /// The other process overwrites the whole memory with content(seed).
  void refill(uint64_t seed);
  /// The other process frees the memory's pages, like a node that gives a slab to another tenant.
  void punch();
  /// Ends the other process.
  void end();

 private:
  void serve(int memory_file, size_t bytes);
  void ask(char what, uint64_t seed);

  pid_t pid_ = -1;
  int ask_ = -1, answer_ = -1;
  std::span<const std::byte> memory_;
};

/// Device memory of one size.
class DeviceBuffer {
 public:
  explicit DeviceBuffer(size_t bytes);
  DeviceBuffer(const DeviceBuffer&) = delete;
  DeviceBuffer& operator=(const DeviceBuffer&) = delete;
  ~DeviceBuffer();
  std::byte* data() const { return data_; }
  size_t size() const { return size_; }
  /// Copies the bytes to the host; blocks.
  std::vector<std::byte> bytes() const;

 private:
  std::byte* data_ = nullptr;
  size_t size_;
};

// Each function prints its rows. `owner` has kSharedBytes.
inline constexpr size_t kSharedBytes = size_t{256} << 20;
void check_registration(Owner* owner, Table* table);
void measure_copies(const Owner& owner, Table* table);
void check_paged_copy(Table* table);
void check_layer_kv(Table* table);
void measure_layer_kv(Table* table);
void check_accelerator(Table* table);
void measure_accelerator(Table* table);
void measure_paged_copy(const Owner& owner, Table* table);
/// Runs this program as another process: `--opened HANDLE BYTES SEED`. Returns 0 if the slab
/// contains the expected bytes.
int opened_elsewhere(const std::vector<std::string>& words);
}  // namespace terrace::gpu_check
