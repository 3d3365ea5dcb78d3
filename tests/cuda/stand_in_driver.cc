// The functions of the stand-in driver. Their types are those of kernels/cuda_driver.h, which
// cuda_driver_test compares with CUDA's.
#include <condition_variable>
#include <cstdio>
#include <cstdlib>
#include <mutex>
#include <random>
#include <set>
#include <sstream>
#include <thread>

#include "base/system/memory_file.h"
#include "kernels/engine/late_stream.h"
#include "tests/cuda/stand_in.h"
#include "tests/cuda/stand_in_memory.h"
#include "tests/cuda/thread_block.h"

namespace terrace::stand_in {
namespace {

/// The attributes in which GPUs differ.
struct Model {
  int processors, pins_read_only, uses_host_page_tables, gpu_direct, write_order;
};
const std::map<std::string, Model> kModels = {
    {"A100", {108, 1, 0, 1, 0}},   {"H100", {132, 1, 0, 1, 100}},  {"B200", {148, 1, 0, 1, 100}},
    {"B300", {160, 0, 0, 1, 100}}, {"GH200", {132, 0, 1, 1, 100}}, {"RTX5090", {170, 1, 0, 0, 0}}};
const std::map<std::string, int64_t> kDefaults = {
    {"free_mib", 8192},          {"lag_ms", 1},     {"pin_ms", 13},    {"hold_pins", 0},
    {"refuse_pins", 0},          {"no_kernels", 0}, {"guard", 0},      {"flips", 0},
    {"skip_barrier", 0},         {"capture", 0},    {"fail_after", 0}, {"fail_calls", 1},
    {"fail_code", kOutOfMemory}, {"unpin_ms", 13},  {"skip_work", 0}};
constexpr int kGpus = 8;

thread_local int contexts = 0;  // on the thread's stack
thread_local int capture_mode = 0;

struct Driver {
  Driver() {
    if (const char* const given = std::getenv("TERRACE_STAND_IN")) set(given);
  }
  void set(const std::string& text) {
    std::istringstream words(text);
    for (std::string word; std::getline(words, word, ',');) {
      const std::string name = word.substr(0, word.find('=')),
                        value = word.substr(word.find('=') + 1);
      if (name == "reset") {
        settings = kDefaults, gpu = "H100", failure = kOk, counts["blocks_max"] = 0;
        failing.clear();
      } else if (name == "forget") {
        memory.unpin_all();
        counts["events"] = 0;
      } else if (name == "fail") {
        failing = "+" + value + "+";
      } else if (name == "gpu") {
        gpu = value;
      } else {
        settings.at(name) = std::stoll(value);
      }
    }
    memory.set_accessible(settings["guard"] == 0);
    changed.notify_all();
  }
  const Model& model() const { return kModels.at(gpu); }
  LateStream& stream(void* handle) {
    std::shared_ptr<LateStream>& found = streams[handle];
    if (found == nullptr) found = std::make_shared<LateStream>();
    return *found;
  }
  /// The error that `fail` gives to this call.
  int fault_of(const std::string& function) {
    if (failing.find("+" + function + "+") == failing.npos) return kOk;
    if (settings["fail_after"]-- > 0 || settings["fail_calls"]-- <= 0) return kOk;
    ++counts["failed_calls"];
    if (settings["fail_code"] == kIllegalAddress) {
      failure = kIllegalAddress;
      for (const auto& [handle, each] : streams) reach(each->end());  // drops their work
    }
    return static_cast<int>(settings["fail_code"]);
  }
  /// CUDA does not list the calls that a capture forbids, so this forbids all that need a context.
  int state_of_thread() {
    if (contexts == 0) return kInvalidContext;
    if (settings["capture"] == 0 || capture_mode == CudaDriver::kRelaxedCapture) return kOk;
    ++counts["failed_calls"];
    return kCaptureUnsupported;
  }
  void add(void* on, std::function<void()> work) {
    if (settings["skip_work"] != 0) work = [] {};
    ++counts["pending"];
    stream(on).add([this, work = std::move(work)] {
      work();
      --counts["pending"];
    });
  }
  /// Only the device's own work may access its memory.
  void on_device(const std::function<void()>& work) {
    memory.set_accessible(true);
    work();
    memory.set_accessible(settings["guard"] == 0);
  }
  int reach(const LateStream::Moment& moment) {
    on_device([&] { moment.reach(); });
    return failure;
  }
  bool allows(const std::vector<Move>& moves) {
    if (!std::ranges::all_of(moves, [&](const Move& move) { return memory.allows(move); }))
      failure = kIllegalAddress;
    return failure == kOk;
  }
  bool allows(const Launch& launch) {
    if (launch.table.empty()) return failure == kOk;
    return allows({{nullptr, launch.table.data(), launch.table.size()}}) && allows(launch.moves());
  }
  void poison(void* on, const std::vector<Move>& moves) {
    if (!stream(on).idle() || settings["skip_work"] != 0) return;
    on_device([&] {
      for (const Move& move : moves) {
        if (move.to != nullptr && memory.allows(move))
          std::memset(const_cast<void*>(move.to), 0xFF, move.bytes);
      }
    });
  }
  int copy(void* on, const std::vector<Move>& moves) {
    poison(on, moves);
    add(on, [this, moves] {
      if (!allows(moves)) return;
      for (const Move& move : moves) std::memcpy(const_cast<void*>(move.to), move.from, move.bytes);
    });
    return kOk;
  }
  void run(const std::string& name, const Launch& launch, Grid grid) {
    if (!allows(launch)) return;
    if (name == "terrace_checksum_pieces" && settings["flips"] > 0) {
      --settings["flips"];
      const Move first = launch.moves().front();
      static_cast<std::byte*>(const_cast<void*>(first.from))[first.bytes / 2] ^= std::byte{4};
    }
    grid.skipped_barrier = static_cast<unsigned>(settings["skip_barrier"]);
    if (!run_grid(grid, launch.thread)) failure = kLaunchFailed;
    ++counts[name];
  }

  std::mutex mutex;  // guards all members
  std::condition_variable changed;
  std::string gpu = "H100", failing;
  std::map<std::string, int64_t> settings = kDefaults, counts;
  int failure = kOk;        // of the context; it stays
  std::minstd_rand random;  // NOLINT(cert-msc32-c,cert-msc51-cpp): runs should repeat
  Memory memory;
  std::map<void*, std::shared_ptr<LateStream>> streams;
  std::set<std::string> loaded;                  // kernels
  std::chrono::steady_clock::time_point rested;  // after the last unpinning of a slab
};

/// Never destroyed, because threads of the library may outlive main().
Driver& driver() {
  static auto* const only = new Driver;
  return *only;
}

/// One call of a function: it holds the lock, and is counted.
struct Call {
  explicit Call(const char* name) : lock(driver().mutex) { ++driver().counts[name]; }
  Driver* operator->() const { return &driver(); }
  void pause(int64_t microseconds) {
    lock.unlock();
    std::this_thread::sleep_for(std::chrono::microseconds(microseconds));
    lock.lock();
  }
  std::unique_lock<std::mutex> lock;
};

int attribute_of(const Model& model, int number) {
  switch (number) {
    case CudaDriver::kProcessorCount:
      return model.processors;
    case CudaDriver::kUsesHostPageTables:
      return model.uses_host_page_tables;
    case CudaDriver::kRegistersReadOnly:
      return model.pins_read_only;
    case CudaDriver::kRdmaWriteOrder:
      return model.write_order;
    case CudaDriver::kHasGpuDirect:
    case CudaDriver::kRdmaFlushOptions:
    case CudaDriver::kExportsDmabufs:
      return model.gpu_direct;
    default:
      return number == CudaDriver::kUsesHostPointers ? 1 : 0;
  }
}

int pin(Call* held, void* address, size_t bytes, unsigned flags) {
  const Call& call = *held;
  const bool flagged = (flags & CudaDriver::kRegisterReadOnly) != 0;
  const bool writable = ::madvise(address, 1, MADV_POPULATE_WRITE) == 0;
  if (flagged && call->model().pins_read_only == 0) return kNotSupported;
  if (!flagged && !writable && call->model().uses_host_page_tables == 0) return kInvalidValue;
  if (!writable && call->settings["refuse_pins"] != 0) return kOutOfMemory;
  ++call->counts["held_pins"];
  call->changed.wait(held->lock, [&] { return call->settings["hold_pins"] == 0; });
  --call->counts["held_pins"];
  held->pause(call->settings["pin_ms"] * 1000 * static_cast<int64_t>(bytes) >> 28);
  return call->memory.pin(
      address, bytes, flagged || !writable ? Memory::Kind::pinned_read_only : Memory::Kind::pinned);
}

int unpin(Call* held, void* address) {
  const Call& call = *held;
  const Memory::Range* const range = call->memory.find(address, 1);
  if (range == nullptr) return kNotRegistered;
  const bool is_slab = range->kind == Memory::Kind::pinned_read_only;
  const std::chrono::microseconds time(
      call->settings["unpin_ms"] * 1000 * static_cast<int64_t>(range->bytes) >> 28);
  if (is_slab && std::chrono::steady_clock::now() < call->rested) ++call->counts["hurried_unpins"];
  const int result = call->memory.unpin(address);
  held->pause(time.count());
  if (is_slab) call->rested = std::chrono::steady_clock::now() + time;
  return result;
}

LateStream::Moment& moment_of(void* event) {
  return *static_cast<LateStream::Moment*>(event);
}
}  // namespace

// The names are CUDA's. NOLINTBEGIN(readability-identifier-naming,readability-function-size)
extern "C" {
#define TERRACE_DECLARE(member, symbol, ...) [[gnu::visibility("default")]] int symbol(__VA_ARGS__);
TERRACE_CUDA_FUNCTIONS(TERRACE_DECLARE)
TERRACE_CUDA_LATER_FUNCTIONS(TERRACE_DECLARE)
#undef TERRACE_DECLARE

/// Begins a function.
#define TERRACE_CALL(call) \
  Call call(__func__);     \
  if (const int fault = driver().fault_of(__func__)) return fault
/// Begins one that needs a context. The first form also works in a context that has failed.
#define TERRACE_IN_ANY_CONTEXT(call) \
  TERRACE_CALL(call);                \
  if (const int state = driver().state_of_thread()) return state
#define TERRACE_IN_CONTEXT(call) \
  TERRACE_IN_ANY_CONTEXT(call);  \
  if (driver().failure != kOk) return driver().failure

int cuInit(unsigned) {
  TERRACE_CALL(call);
  return kOk;
}
int cuDriverGetVersion(int* version) {
  TERRACE_CALL(call);
  *version = 13000;
  return kOk;
}
int cuGetErrorName(int code, const char** name) {
  TERRACE_CALL(call);
  static std::map<int, std::string> names;
  *name = names.try_emplace(code, "error " + std::to_string(code) + " of the stand-in")
              .first->second.c_str();
  return kOk;
}
int cuDeviceGet(int* device, int ordinal) {
  TERRACE_CALL(call);
  *device = ordinal;
  return ordinal >= 0 && ordinal < kGpus ? kOk : kInvalidDevice;
}
int cuDeviceGetName(char* name, int bytes, int) {
  TERRACE_CALL(call);
  (void)std::snprintf(name, static_cast<size_t>(bytes), "stand-in %s", call->gpu.c_str());
  return kOk;
}
int cuDeviceGetPCIBusId(char* name, int bytes, int device) {
  TERRACE_CALL(call);
  (void)std::snprintf(name, static_cast<size_t>(bytes), "0000:%02X:00.0", 0x1B + 16 * device);
  return kOk;
}
int cuDeviceGetAttribute(int* value, int number, int) {
  TERRACE_CALL(call);
  *value = attribute_of(call->model(), number);
  return kOk;
}

int cuDevicePrimaryCtxRetain(void** context, int) {
  TERRACE_CALL(call);
  *context = &driver();
  return kOk;
}
int cuDevicePrimaryCtxRelease_v2(int) {
  TERRACE_CALL(call);
  return kOk;
}
int cuCtxPushCurrent_v2(void* context) {
  TERRACE_CALL(call);
  if (context != &driver()) return kInvalidContext;
  ++contexts;
  return kOk;
}
int cuCtxPopCurrent_v2(void**) {
  TERRACE_CALL(call);
  if (contexts == 0) return kInvalidContext;
  --contexts;
  return kOk;
}
int cuThreadExchangeStreamCaptureMode(int* mode) {
  TERRACE_CALL(call);
  std::swap(*mode, capture_mode);
  return kOk;
}
int cuCtxSetCurrent(void* context) {
  TERRACE_CALL(call);
  contexts = context == nullptr ? std::max(0, contexts - 1) : std::max(1, contexts);
  return kOk;
}

int cuMemHostRegister_v2(void* address, size_t bytes, unsigned flags) {
  TERRACE_IN_CONTEXT(call);
  return bytes == 0 ? kInvalidValue : pin(&call, address, bytes, flags);
}
int cuMemHostUnregister(void* address) {
  TERRACE_IN_ANY_CONTEXT(call);
  return unpin(&call, address);
}
int cuMemGetInfo_v2(size_t* free, size_t* total) {
  TERRACE_IN_CONTEXT(call);
  *free = *total = static_cast<size_t>(call->settings["free_mib"]) << 20;
  return kOk;
}
int cuMemAlloc_v2(CudaAddress* at, size_t bytes) {
  TERRACE_IN_CONTEXT(call);
  if (bytes == 0) return kInvalidValue;
  const bool fits = bytes <= static_cast<size_t>(call->settings["free_mib"]) << 20;
  return fits ? call->memory.allocate(bytes, at) : kOutOfMemory;
}
int cuMemFree_v2(CudaAddress at) {
  TERRACE_IN_ANY_CONTEXT(call);
  return call->memory.free(at);
}
int cuPointerSetAttribute(const void*, int, CudaAddress at) {
  TERRACE_IN_CONTEXT(call);
  return call->memory.file_of(at) < 0 ? kInvalidValue : kOk;
}
int cuMemGetHandleForAddressRange(void* dmabuf, CudaAddress at, size_t bytes, int,
                                  unsigned long long) {
  TERRACE_IN_CONTEXT(call);
  if (call->memory.file_of(at) < 0 || bytes % 4096 != 0) return kInvalidValue;
  *static_cast<int*>(dmabuf) = ::fcntl(call->memory.file_of(at), F_DUPFD_CLOEXEC, 0);
  return kOk;
}
int cuFlushGPUDirectRDMAWrites(int, int) {
  TERRACE_IN_CONTEXT(call);
  return call->model().gpu_direct != 0 ? kOk : kNotSupported;
}
int cuIpcGetMemHandle(CudaIpcHandle* handle, CudaAddress at) {
  TERRACE_IN_CONTEXT(call);
  return call->memory.handle(at, handle);
}
int cuIpcOpenMemHandle_v2(CudaAddress* at, CudaIpcHandle handle, unsigned) {
  TERRACE_IN_CONTEXT(call);
  return call->memory.open(handle, at);
}
int cuIpcCloseMemHandle(CudaAddress at) {
  TERRACE_IN_ANY_CONTEXT(call);
  return call->memory.free(at);
}

int cuStreamCreate(void** handle, unsigned) {
  TERRACE_IN_CONTEXT(call);
  const auto stream = std::make_shared<LateStream>();
  *handle = stream.get();
  call->streams[*handle] = stream;
  return kOk;
}
int cuStreamDestroy_v2(void* stream) {
  TERRACE_IN_ANY_CONTEXT(call);
  return call->streams.erase(stream) > 0 ? kOk : kInvalidValue;
}
int cuStreamSynchronize(void* stream) {
  TERRACE_IN_ANY_CONTEXT(call);
  return call->reach(call->stream(stream).end());
}
int cuStreamWaitEvent(void* stream, void* event, unsigned) {
  TERRACE_IN_CONTEXT(call);
  call->stream(stream).wait_for(moment_of(event));
  return kOk;
}
int cuEventCreate(void** event, unsigned) {
  TERRACE_IN_CONTEXT(call);
  *event = new LateStream::Moment;
  ++call->counts["events"];
  return kOk;
}
int cuEventRecord(void* event, void* stream) {
  TERRACE_IN_CONTEXT(call);
  moment_of(event) = call->stream(stream).end();
  return kOk;
}
int cuEventQuery(void* event) {
  TERRACE_IN_CONTEXT(call);
  return moment_of(event).passed() ? kOk : kNotReady;
}
int cuEventSynchronize(void* event) {
  TERRACE_IN_ANY_CONTEXT(call);
  const auto lag_us = static_cast<int64_t>(call->random() % 1000) * call->settings["lag_ms"];
  call.pause(lag_us);  // other streams may overtake
  return call->reach(moment_of(event));
}
int cuEventDestroy_v2(void* event) {
  TERRACE_IN_ANY_CONTEXT(call);
  delete &moment_of(event);
  --call->counts["events"];
  return kOk;
}

int cuMemcpyAsync(CudaAddress to, CudaAddress from, size_t bytes, void* stream) {
  TERRACE_IN_CONTEXT(call);
  return call->copy(stream, {{pointer_of(to), pointer_of(from), bytes}});
}
int cuMemcpyBatchAsync_v2(CudaAddress* to, CudaAddress* from, size_t* bytes, size_t count,
                          CudaCopyAttributes* attributes, size_t* firsts, size_t kinds,
                          void* stream) {
  const Call call(__func__);
  const int fault = call->fault_of(__func__);
  if (const int state = call->state_of_thread()) return state;
  if (call->failure != kOk) return call->failure;
  if (stream == nullptr || count == 0 || kinds != 1 || *firsts != 0 ||
      attributes->source_order == 0)
    return kInvalidValue;
  std::vector<Move> moves;
  for (size_t i = 0; i < count; ++i)
    moves.push_back({pointer_of(to[i]), pointer_of(from[i]), bytes[i]});
  if (fault != kOk) moves.resize(count / 2);
  call->copy(stream, moves);
  return fault;
}
int cuMemcpyDtoH_v2(void* to, CudaAddress from, size_t bytes) {
  TERRACE_IN_CONTEXT(call);
  call->copy(nullptr, {{to, pointer_of(from), bytes}});
  return call->reach(call->stream(nullptr).end());
}
int cuMemsetD8Async(CudaAddress at, unsigned char value, size_t bytes, void* stream) {
  TERRACE_IN_CONTEXT(call);
  if (call->memory.find(pointer_of(at), bytes) == nullptr) return kInvalidValue;
  call->add(stream, [=] { std::memset(pointer_of(at), value, bytes); });
  return kOk;
}

int cuModuleLoadData(void** module, const void* image) {
  TERRACE_IN_CONTEXT(call);
  if (call->settings["no_kernels"] != 0) return kUnsupportedPtx;
  const std::string_view ptx = static_cast<const char*>(image), entry = ".entry ";
  if (ptx.find("\n.version ") == ptx.npos) return kInvalidImage;
  for (size_t at = ptx.find(entry); at != ptx.npos; at = ptx.find(entry, at)) {
    at += entry.size();
    call->loaded.emplace(ptx.substr(at, ptx.find('(', at) - at));
  }
  *module = const_cast<void*>(image);
  return kOk;
}
int cuModuleUnload(void*) {
  TERRACE_IN_ANY_CONTEXT(call);
  return kOk;
}
int cuModuleGetFunction(void** function, void* module, const char* name) {
  TERRACE_IN_CONTEXT(call);
  const auto found = kernels_by_name().find(name);
  const std::string entry = std::string(".entry ") + name + "(";
  if (found == kernels_by_name().end() ||
      std::strstr(static_cast<char*>(module), entry.c_str()) == nullptr)
    return kNotFound;
  *function = const_cast<std::string*>(&found->first);
  return kOk;
}
int cuLaunchKernel(void* function, unsigned blocks, unsigned blocks_y, unsigned blocks_z,
                   unsigned threads, unsigned threads_y, unsigned threads_z, unsigned shared_bytes,
                   void* stream, void** arguments, void**) {
  TERRACE_IN_CONTEXT(call);
  const bool flat = blocks_y * blocks_z * threads_y * threads_z == 1 && shared_bytes == 0;
  if (!flat || blocks == 0 || threads == 0 || threads > 1024) return kInvalidValue;
  const std::string& name = *static_cast<std::string*>(function);
  const Launch launch = kernels_by_name().at(name)(arguments);
  if (!launch.table.empty()) {
    call->counts["blocks_max"] = std::max<int64_t>(call->counts["blocks_max"], blocks);
    call->poison(stream, launch.moves());
  }
  call->add(stream, [&name, launch, blocks, threads] {
    driver().run(name, launch, {blocks, threads});
  });
  return kOk;
}
// NOLINTEND(readability-identifier-naming,readability-function-size)

[[gnu::visibility("default")]] void stand_in_set(const char* settings) {
  const Call call(__func__);
  call->set(settings);
}

[[gnu::visibility("default")]] int64_t stand_in_count(const char* name) {
  const Call call(__func__);
  const std::string wanted = name;
  const int64_t read_only = call->memory.bytes_of(Memory::Kind::pinned_read_only);
  if (wanted == "pinned_read_only_bytes") return read_only;
  if (wanted == "pinned_bytes") return read_only + call->memory.bytes_of(Memory::Kind::pinned);
  if (wanted != "kernels_never_run") return call->counts[wanted];
  return std::ranges::count_if(
      call->loaded, [&](const std::string& kernel) { return call->counts[kernel] == 0; });
}
}  // extern "C"
}  // namespace terrace::stand_in
