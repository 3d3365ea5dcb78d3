// A libcuda.so.1 without a GPU, for tests. The unmodified library loads it in place of NVIDIA's
// driver, and it runs the real .cu files on the CPU.
//
// - Work runs as late as its stream allows, and a copy poisons its destinations as early as it may.
// - A launch that reads a table, or moves bytes, without pinned memory fails the context. So does a
//   barrier that some threads never reach. A misaligned access ends the process.
// - Memory that it does not know is the engine's device memory, so a CPU engine can use it.
//
// It cannot show speed, races within a warp, or faults of the machine code.
#pragma once
#include <cstdint>

extern "C" {
/// Takes "NAME=VALUE,...", as the variable TERRACE_STAND_IN does at the start. "reset" restores all
/// settings and revives the context. "forget" drops the pins and the count of events, which
/// failed calls leave behind. Thread-safe. An unknown name ends the process.
///
///   gpu           H100 (default), A100, B200, B300, GH200 or RTX5090
///   free_mib      the GPU's free memory
///   lag_ms        a wait for an event takes up to so much longer
///   pin_ms        the time to pin 256 MiB; 13 as measured on an H200
///   unpin_ms      the time to unpin them; 13 too, which is an assumption
///   hold_pins     1: pinning waits until this is 0 again
///   refuse_pins   1: read-only memory cannot be pinned now
///   no_kernels    1: the driver refuses the PTX
///   guard         1: a CPU or a new RDMA registration faults on allocated device memory
///   flips         so many of the next checksum launches find one bit of their bytes flipped
///   skip_barrier  each thread skips the barrier with this number in a launch, counted from 1
///   skip_work     1: copies and launches do nothing, so they cost the CPU as little as on a GPU
///   capture       1: another thread captures a graph, so only calls in relaxed mode work
///   fail          functions that fail, joined by "+". Earlier work goes on, as does half a batch
///   fail_after    so many of their calls succeed first
///   fail_calls    so many fail then; default 1
///   fail_code     their error; default 2, out of memory. Only with 700 is the context lost
void stand_in_set(const char* settings);

/// How often a function of the driver was called or a kernel has run, by its name. Or one of:
/// pinned_bytes, pinned_read_only_bytes, held_pins, events, blocks_max (of a launch that has a
/// table), kernels_never_run (of the loaded modules), failed_calls (by `fail` or `capture`),
/// pending (copies and launches that will still run), hurried_unpins (of read-only memory, after a
/// pause shorter than the unpinning before). Thread-safe.
int64_t stand_in_count(const char* name);
}
