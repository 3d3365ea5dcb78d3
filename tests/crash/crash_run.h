// Many short lives of one store, for crash_test.cc and warm_crash_test.cc. Each life ends with a
// power cut, or with a kill that the DRAM tier survives. A model knows which objects were promised.
//
// A canary is a deliberately broken variant that the tests must detect.
#pragma once
#include <cstdint>
#include <string>
#include <vector>

#include "base/limits.h"

namespace terrace::testing {

struct CrashOptions {
  uint64_t seed = 1;
  uint64_t lives = 100;
  uint64_t device_bytes = 48 * kMiB;
  bool evicting = false;  // the device is too small, so acknowledged objects may be evicted
  bool flush = true;      // false: canary without the flush before the acknowledgement
  bool sync_rows = true;  // false: canary whose index rows are not synced
  bool warm = false;      // DRAM survives a kill, so `memory` puts are promised too
  bool stale = false;     // canary: the surviving memory is older than the kill
  uint32_t flips = 0;     // bits that flip in the surviving memory, per life
  uint32_t devices = 1;   // devices of the NVMe tier
  bool impaired = false;  // with several devices: in most lives one is missing, hangs or fails
  bool trims = false;     // free space is trimmed throughout
  bool resizes = false;   // DRAM grows and shrinks throughout
  uint64_t too_much = 0;  // canary: a trim covers this many more bytes on either side
};

struct CrashResult {
  std::string failure;  // the first broken promise; empty if there is none
  uint64_t cuts = 0;
  uint64_t cuts_under_way = 0;  // cuts while operations were running
  uint64_t acknowledged = 0;    // puts acknowledged as `nvme`
  uint64_t wrong = 0;           // wrong bytes returned as correct
  uint64_t lost = 0;            // promised objects that were lost
  uint64_t risen = 0;           // objects that returned after their erase was acknowledged
  uint64_t evictions = 0;       // from NVMe
  uint64_t slabs_replaced = 0;  // slabs that changed their tenant
  uint64_t taken_back = 0;      // objects recovered in DRAM
  uint64_t trimmed_bytes = 0;   // bytes that the devices were told to trim
  uint64_t resizes = 0;         // resizes of DRAM that ended
  uint64_t starts_cut = 0;      // starts that a cut interrupted
  uint64_t impaired_lives = 0;  // lives in which a device was missing or failed
  uint64_t came_back = 0;       // objects that were readable again after their device was missing
  uint64_t starts_with_spares = 0;
  uint64_t failed_checks = 0;  // recovered objects that were found damaged
};

CrashResult run_lives(const CrashOptions& options);

/// The seeds 1 to `count`. Under a sanitizer, which slows a life down several times, only the first
/// quarter of them, because the release build runs all.
std::vector<uint64_t> seeds_of_run(uint64_t count);
/// The part of `total`, a result that all seeds reach together, that the seeds of this run reach.
uint64_t part_of_run(uint64_t total);
}  // namespace terrace::testing
