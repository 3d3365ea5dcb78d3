// Goal: every kernel gives the bytes of its CPU version, every function of the driver is called in
// a right way, and the stand-in notices what a GPU would. Method: the stand-in driver, with
// canaries.
#include <sys/wait.h>
#include <unistd.h>

#include <cstring>
#include <thread>

#include "kernels/accelerator_contract.h"
#include "kernels/cuda_accelerator.h"
#include "kernels/engine/cuda_device.h"
#include "tests/cuda/stand_in_fixture.h"
#include "tests/e2e/tiers/hbm_scenario.h"
#include "tests/e2e/views/device_view_scenario.h"
#include "tools/cli/hardware/kernel_checks.h"

namespace terrace::e2e {
namespace {

class CudaKernelsTest : public StandInTest {
 protected:
  static std::unique_ptr<GpuRig> open_rig() { return *GpuRig::open(0, 0); }
  static std::shared_ptr<Accelerator> open_accelerator() {
    std::unique_ptr<Accelerator> made;
    EXPECT_TRUE(make_cuda_accelerator(0, &made).ok());
    return made;
  }
  static void expect_right_kernels() {
    const auto rig = open_rig();
    for (const auto check :
         {check_copy_kernel, check_checksum_kernel, check_decode_kernel, check_document_kernels})
      EXPECT_EQ(check(*rig).message(), "");
  }
  /// A node's HBM tier, read by this process.
  static void expect_views_of_hbm() {
    const auto rig = open_rig();
    expect_views_of("cuda:0", open_accelerator(), [&](const auto& piece) {
      EXPECT_TRUE(rig->copy(rig->host().data(), piece.data(), piece.size()).ok());
      return std::vector(rig->host().data(), &rig->host()[piece.size()]);
    });
  }
  /// The stand-in, unlike NVIDIA's driver, works in a forked process.
  static bool seen_elsewhere(const DeviceSlabHandle& handle, uint64_t bytes, uint64_t seed) {
    const pid_t child = ::fork();
    if (child == 0) {
      std::unique_ptr<OpenedSlab> opened;
      std::vector<std::byte> expected(bytes), seen(bytes);
      fill_from(seed, expected);
      const bool read =
          open_accelerator()->open_slab(handle, bytes, &opened).ok() && opened->read(0, seen).ok();
      std::_Exit(read && seen == expected ? 0 : 1);
    }
    int status = 1;
    return ::waitpid(child, &status, 0) == child && status == 0;
  }
  static void expect_accelerator_contract() {
    for (const ContractResult& result : check_accelerator(open_accelerator().get(), seen_elsewhere))
      EXPECT_TRUE(result.held) << result.promise << ": " << result.detail;
  }
};

TEST_F(CudaKernelsTest, every_kernel_and_every_function_of_the_driver_runs) {
  stand_in_set("gpu=A100,guard=1");  // it needs the flush of a card's writes
  expect_accelerator_contract();
  expect_right_kernels();
  expect_views_of_hbm();
  {
    const NodeProcess node({"--dram-bytes", "64MiB"});
    BlockPool pool(cuda_config(node, DataPath::tcp), {.plane_kib = 256, .blocks = 4});
    ASSERT_TRUE(pool.store(ids_from(0, 2)));
  }
  const auto rig = open_rig();
  std::unique_ptr<DeviceAllocation> ring;
  ASSERT_TRUE(rig->device()->allocate_for_rdma(kMiB, &ring).ok());
  EXPECT_GE(ring->dmabuf(), 0);
  EXPECT_EQ(rig->device()->free_bytes(), 8 * kGiB);
  EXPECT_EQ(rig->device()->pci_address(), "0000:1b:00.0");
  EXPECT_EQ(rig->gpu().cuda_version(), "13.0");
  EXPECT_EQ(select_cuda_device(8).message, "opening the GPU: error 101 of the stand-in");
  std::thread([] { EXPECT_TRUE(select_cuda_device(7).ok()); }).join();

  EXPECT_EQ(stand_in_count("kernels_never_run"), 0);
  EXPECT_EQ(stand_in_count("cuFlushGPUDirectRDMAWrites"),
            stand_in_count("terrace_checksum_pieces"));
#define TERRACE_CALLED(member, symbol, ...) EXPECT_GT(stand_in_count(#symbol), 0) << #symbol;
  TERRACE_CUDA_FUNCTIONS(TERRACE_CALLED)
  TERRACE_CUDA_LATER_FUNCTIONS(TERRACE_CALLED)
#undef TERRACE_CALLED
  EXPECT_EQ(stand_in_count("blocks_max"), 16);
}

TEST_F(CudaKernelsTest, a_node_serves_from_its_hbm_tier) {
  expect_served_from("cuda:0");
}

TEST_F(CudaKernelsTest, a_launch_on_one_processor_gives_the_same_bytes) {
  const auto rig = open_rig();
  rig->device()->limit_processors(1);
  for (const auto check : {check_copy_kernel, check_checksum_kernel, check_decode_kernel})
    EXPECT_EQ(check(*rig).message(), "");
  EXPECT_EQ(stand_in_count("blocks_max"), 1);
}

TEST_F(CudaKernelsTest, canary_a_missing_barrier_fails) {
  GTEST_FLAG_SET(death_test_style, "threadsafe");
  // Stale rows may crash the process.
  const auto ends_badly = [](int status) { return status != 0; };
  for (const auto check :
       {check_copy_kernel, check_checksum_kernel, check_decode_kernel, check_document_kernels}) {
    // The decoder's second barrier only keeps its loads together.
    for (const std::string barrier : {"1", check == check_decode_kernel ? "3" : "2"}) {
      EXPECT_EXIT(
          {
            stand_in_set(("skip_barrier=" + barrier).c_str());
            std::_Exit(check(*open_rig()).ok() ? 0 : 1);
          },
          ends_badly, "")
          << barrier;
    }
  }
}

TEST_F(CudaKernelsTest, canary_an_unpinned_buffer_fails) {
  std::vector<std::byte> engine(64), plain(64);
  for (const std::string unpinned : {"nothing", "table", "source", "source, too early"}) {
    stand_in_set("reset");
    const auto rig = open_rig();
    auto ring = *PinnedMemory::allocate(rig->device().get(), 4096);
    CopyPiece on_stack{engine.data(), unpinned == "source" ? plain.data() : ring->span().data(),
                       64};
    CopyPiece* const table =
        unpinned == "table" ? &on_stack : new (rig->host().data()) CopyPiece(on_stack);
    const DeviceResult started = rig->device()->copy(rig->stream(), {table, 1});
    if (unpinned == "source, too early") ring.reset();
    EXPECT_EQ(rig->finish(started).ok(), unpinned == "nothing") << unpinned;
  }
}

TEST_F(CudaKernelsTest, canary_a_cpu_cannot_read_guarded_device_memory) {
  GTEST_FLAG_SET(death_test_style, "threadsafe");
  const auto rig = open_rig();
  stand_in_set("guard=1");
  EXPECT_DEATH(std::memcpy(rig->host().data(), rig->memory().data(), 64), "");
}
}  // namespace
}  // namespace terrace::e2e
