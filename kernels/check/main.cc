// gpu_check [--checks-only]: checks the GPU code of kernels/ on this machine. tools/gpu-check
// builds and runs it. With --checks-only it measures nothing, for compute-sanitizer.
// Exit codes: 0 all checks passed, 1 a check failed, 77 there is no GPU.
#include <cstdio>
#include <string>
#include <vector>

#include "kernels/check/check.h"
#include "kernels/host_registration.h"

namespace terrace::gpu_check {
namespace {

int run(int argc, char** argv) {
  const std::vector<std::string> words(argv + 1, argv + argc);
  if (!words.empty() && words[0] == "--opened") return opened_elsewhere(words);
  const bool measure = argc < 2 || std::string(argv[1]) != "--checks-only";
  Owner copied(kSharedBytes);  // before the first call of CUDA, because it forks
  Owner checked(size_t{64} << 20);
  int devices = 0;
  const cudaError_t found = cudaGetDeviceCount(&devices);
  if (found != cudaSuccess || devices == 0) {
    std::printf("gpu_check: no GPU here (%s): compiled, nothing was run\n",
                found == cudaSuccess ? "0 devices" : cudaGetErrorString(found));
    return 77;
  }
  cudaDeviceProp properties{};
  must(cudaGetDeviceProperties(&properties, 0), "cudaGetDeviceProperties");
  int driver = 0, runtime = 0;
  must(cudaDriverGetVersion(&driver), "cudaDriverGetVersion");
  must(cudaRuntimeGetVersion(&runtime), "cudaRuntimeGetVersion");
  std::printf("%s, sm_%d%d, %d multiprocessors; driver API %d, runtime %d\n", properties.name,
              properties.major, properties.minor, properties.multiProcessorCount, driver, runtime);
  Table table;
  copied.refill(7);
  check_registration(&checked, &table);
  if (measure) measure_copies(copied, &table);
  check_accelerator(&table);
  if (measure) measure_accelerator(&table);
  check_paged_copy(&table);
  if (measure) measure_paged_copy(copied, &table);
  check_layer_kv(&table);
  if (measure) measure_layer_kv(&table);
  std::printf("\n%d failed\n", table.failures());
  return table.failures() == 0 ? 0 : 1;
}
}  // namespace
}  // namespace terrace::gpu_check

int main(int argc, char** argv) {
  return terrace::gpu_check::run(argc, argv);
}
