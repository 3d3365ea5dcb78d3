#include "tools/cli/hardware/hardware.h"

#include <cstdio>

#include "kernels/engine/cuda_device.h"
#include "tools/cli/hardware/kernel_checks.h"
#include "tools/cli/hardware/path_checks.h"
#include "tools/cli/hardware/product_check.h"

namespace terrace {

std::vector<Check> check_gpus() {
  std::vector<Check> checks;
  std::shared_ptr<CudaGpu> gpu;
  for (int ordinal = 0; CudaGpu::find(ordinal, &gpu).ok(); ++ordinal) {
    const std::string name = "gpu " + std::to_string(ordinal), why = why_no_gpu_direct(*gpu);
    checks.push_back({name, Verdict::ok,
                      gpu->name() + " at " + gpu->pci_address() + ", CUDA " + gpu->cuda_version() +
                          (why.empty() ? "" : "; RDMA passes the host's memory, because " + why),
                      ""});
    for (const std::string& fallback : known_fallbacks(*gpu))
      checks.push_back({name, Verdict::warn, "a fast path is off", fallback});
  }
  return checks;
}

HardwareReport check_hardware(int ordinal, uint64_t bytes, const std::string& transport_options) {
  HardwareReport report;
  const StatusOr<std::unique_ptr<GpuRig>> opened = GpuRig::open(ordinal, 2 * bytes);
  if (!opened.ok()) {
    report.checks.push_back({"hardware", Verdict::fail, opened.status().message(),
                             "run it where nvidia-smi shows an idle GPU, and name that with --gpu; "
                             "`terrace bench` measures a host without one"});
    return report;
  }
  const GpuRig& rig = **opened;
  const auto begin = [](const std::string& step) {
    (void)std::fprintf(stderr, "checking: %s\n", step.c_str());
  };
  for (const auto& [name, check] : {std::pair("copy kernel", &check_copy_kernel),
                                    std::pair("checksum kernel", &check_checksum_kernel),
                                    std::pair("decode kernel", &check_decode_kernel),
                                    std::pair("document kernels", &check_document_kernels)}) {
    begin(name);
    const Status checked = check(rig);
    report.checks.push_back(checked.ok()
                                ? Check{name, Verdict::ok, "the same bytes as on the CPU", ""}
                                : Check{name, Verdict::fail, checked.message(), kSendReport});
  }
  for (const GpuPath& path : gpu_paths()) {
    begin(path.name);
    check_path(rig, path, bytes, transport_options, &report);
  }
  begin("matrix product");
  check_product(rig, bytes, &report);
  return report;
}
}  // namespace terrace
