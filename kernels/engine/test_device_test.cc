// Goal: the test device exposes the mistakes that a GPU exposes only at times. Method: each test
// makes one such mistake, as a canary, beside the correct program.
#include "kernels/engine/test_device.h"

#include <gtest/gtest.h>

#include <array>

namespace terrace {
namespace {

using Bytes = std::array<std::byte, 64>;

Bytes filled(std::byte value) {
  Bytes bytes{};
  bytes.fill(value);
  return bytes;
}

class TestDeviceTest : public ::testing::Test {
 protected:
  void SetUp() override {
    ASSERT_TRUE(device_.make_stream(&stream_).ok());
    ASSERT_TRUE(device_.register_host(host_, HostAccess::read_write).ok());
    ASSERT_TRUE(
        device_.register_host(std::as_bytes(std::span(table_)), HostAccess::read_write).ok());
  }
  void start(DeviceStream stream, Bytes* to, const Bytes& from) {
    table_.at(used_) = {to->data(), from.data(), from.size()};
    ASSERT_TRUE(device_.copy(stream, {&table_[used_++], 1}).ok());
  }
  void finish(DeviceStream stream) {
    DeviceEvent event = nullptr;
    ASSERT_TRUE(device_.record(stream, &event).ok());
    EXPECT_FALSE(device_.passed(event));
    ASSERT_TRUE(device_.synchronize(event).ok());
    EXPECT_TRUE(device_.passed(event));
    device_.destroy_event(event);
  }

  const Bytes good_ = filled(std::byte{7}), poison_ = filled(TestDevice::kPoison);
  TestDevice device_{1, std::chrono::microseconds(0)};
  DeviceStream stream_ = nullptr;
  Bytes host_ = good_, block_{};
  std::array<CopyPiece, 4> table_{};
  size_t used_ = 0;
};

TEST_F(TestDeviceTest, a_destination_is_poison_until_the_event) {
  start(stream_, &block_, host_);
  EXPECT_EQ(block_, poison_);
  finish(stream_);
  EXPECT_EQ(block_, good_);
  EXPECT_EQ(device_.counts().scatters, 1u);
  EXPECT_EQ(device_.counts().engine_synchronizations, 0u);
}

TEST_F(TestDeviceTest, a_slot_that_is_given_back_before_its_event_delivers_poison) {
  start(stream_, &block_, host_);
  device_.discard(host_);
  finish(stream_);
  EXPECT_EQ(block_, poison_);
}

TEST_F(TestDeviceTest, a_buffer_that_is_freed_before_its_event_delivers_poison) {
  start(stream_, &block_, host_);
  device_.unregister_host(host_);
  finish(stream_);
  EXPECT_EQ(block_, poison_);
  EXPECT_EQ(device_.counts().uses_after_free, 1u);
}

TEST_F(TestDeviceTest, a_gather_overtakes_the_engine_unless_it_waits_for_its_event) {
  const Bytes computed = filled(std::byte{9});
  start(nullptr, &block_, computed);
  start(stream_, &host_, block_);
  finish(stream_);
  EXPECT_EQ(host_, poison_);

  DeviceEvent event = nullptr;
  ASSERT_TRUE(device_.record(nullptr, &event).ok());
  ASSERT_TRUE(device_.wait(stream_, event).ok());
  device_.destroy_event(event);
  start(stream_, &host_, block_);
  finish(stream_);
  EXPECT_EQ(host_, computed);
  EXPECT_EQ(device_.counts().gathers, 2u);
  EXPECT_EQ(device_.counts().engine_synchronizations, 2u) << "this thread is the engine's";
}
}  // namespace
}  // namespace terrace
