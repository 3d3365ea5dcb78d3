// Goal: a NIC that registers memory slowly does not delay the loop. Each registration ends once,
// also when it is forgotten, refused or closed meanwhile, and no memory stays registered. Method:
// NICs that block until the test releases them, with real worker threads and a real loop.
#include "transport/rdma/rdma_memory.h"

#include <gtest/gtest.h>
#include <sys/mman.h>

#include <algorithm>
#include <condition_variable>
#include <mutex>

#include "base/limits.h"
#include "transport/tcp/tcp_transport.h"

namespace terrace {
namespace {

struct DoneFlag final : Op {
  void done(Status status) override {
    result = std::move(status);
    finished = true;
  }
  Status result;
  bool finished = false;
};

/// Threads that register memory wait while the NIC is blocked.
class SlowNic final : public RdmaNic {
 public:
  StatusOr<std::unique_ptr<RdmaKeys>> register_memory(std::span<std::byte> memory,
                                                      RdmaAccess) const override {
    std::unique_lock lock(mutex_);
    ++inside_;
    most_inside_ = std::max(most_inside_, inside_);
    changed_.notify_all();
    changed_.wait(lock, [this] { return !blocked_; });
    --inside_;
    if (memory.size() > bytes_max_) return error(StatusCode::kResourceExhausted, "RLIMIT_MEMLOCK");
    ++registered_ever_;
    ++registered_;
    return std::unique_ptr<RdmaKeys>(std::make_unique<Keys>(this, ++next_key_));
  }
  StatusOr<std::unique_ptr<RdmaKeys>> register_dmabuf(int dmabuf, uint64_t offset,
                                                      std::span<std::byte> addresses,
                                                      RdmaAccess access) const override {
    const std::lock_guard lock(mutex_);
    if (!takes_dmabufs_) return error(StatusCode::kUnimplemented, "host memory only");
    dmabufs_.push_back({dmabuf, offset, addresses.size(), access});
    ++registered_ever_;
    ++registered_;
    return std::unique_ptr<RdmaKeys>(std::make_unique<Keys>(this, ++next_key_));
  }
  struct Dmabuf {
    int file;
    uint64_t offset;
    size_t bytes;
    RdmaAccess access;
  };
  std::vector<Dmabuf> dmabufs() const {
    const std::lock_guard lock(mutex_);
    return dmabufs_;
  }
  void take_no_dmabufs() {
    const std::lock_guard lock(mutex_);
    takes_dmabufs_ = false;
  }
  void block(bool is) {
    const std::lock_guard lock(mutex_);
    blocked_ = is;
    changed_.notify_all();
  }
  void limit(size_t bytes) {
    const std::lock_guard lock(mutex_);
    bytes_max_ = bytes;
  }
  void wait_inside(int threads) {
    std::unique_lock lock(mutex_);
    changed_.wait(lock, [&] { return inside_ == threads; });
  }
  int registered_ever() const { return locked(&SlowNic::registered_ever_); }
  int registered() const { return locked(&SlowNic::registered_); }
  int most_inside() const { return locked(&SlowNic::most_inside_); }

 private:
  struct Keys final : RdmaKeys {
    Keys(const SlowNic* of, uint32_t key) : RdmaKeys(key, key + 1000), nic(of) {}
    ~Keys() override {
      const std::lock_guard lock(nic->mutex_);
      --nic->registered_;
    }
    const SlowNic* const nic;
  };
  int locked(int SlowNic::*field) const {
    const std::lock_guard lock(mutex_);
    return this->*field;
  }
  mutable std::mutex mutex_;
  mutable std::condition_variable changed_;
  bool blocked_ = false;  // all guarded by mutex_
  size_t bytes_max_ = SIZE_MAX;
  mutable int inside_ = 0;
  mutable int most_inside_ = 0;
  mutable int registered_ever_ = 0;
  mutable int registered_ = 0;
  mutable uint32_t next_key_ = 0;
  bool takes_dmabufs_ = true;
  mutable std::vector<Dmabuf> dmabufs_;
};

/// Reserved addresses without memory.
class Addresses {
 public:
  explicit Addresses(size_t bytes)
      : bytes_(bytes),
        at_(::mmap(nullptr, bytes, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0)) {
    TERRACE_CHECK(at_ != MAP_FAILED);
  }
  Addresses(const Addresses&) = delete;
  Addresses& operator=(const Addresses&) = delete;
  ~Addresses() { ::munmap(at_, bytes_); }
  std::span<std::byte> span() const { return {static_cast<std::byte*>(at_), bytes_}; }

 private:
  const size_t bytes_;
  void* const at_;
};

constexpr RegionId kOne{1};
constexpr RegionId kTwo{2};
constexpr int kBounce = 2;  // registrations of every NIC from the start

class RdmaMemoryTest : public ::testing::Test {
 protected:
  void SetUp() override {
    auto made =
        RdmaMemory::create({}, loop.get(), {&nics[0], &nics[1]}, &metrics, [this] { ++finished; });
    ASSERT_TRUE(made.ok());
    memory = *std::move(made);
  }
  void TearDown() override {
    block(false);
    memory->close();
    EXPECT_TRUE(turn_until([&] { return memory->idle(); }));
    EXPECT_EQ(metrics.registrations_flying.get(), 0u);
    memory.reset();
    for (const SlowNic& nic : nics) EXPECT_EQ(nic.registered(), 0);
  }
  void block(bool is) {
    for (SlowNic& nic : nics) nic.block(is);
  }
  bool turn_until(const std::function<bool()>& there) {
    for (const Nanos end = clock.now() + seconds(20); clock.now() < end;) {
      if (there()) return true;
      loop->turn(milliseconds(1));
    }
    return false;
  }
  Status registered(RegionId region) {
    DoneFlag flag;
    memory->when_registered(region, &flag);
    EXPECT_FALSE(flag.finished);
    EXPECT_TRUE(turn_until([&] { return flag.finished; }));
    return flag.result;
  }
  bool covers(std::span<const std::byte> part) {
    return memory->find_local(0, part).bytes == part.size();
  }
  SystemClock clock;
  std::unique_ptr<Loop> loop = *Loop::create({}, &clock);
  RdmaMetrics metrics;
  SlowNic nics[2];
  std::unique_ptr<RdmaMemory> memory;
  int finished = 0;
  std::vector<std::byte> bytes = std::vector<std::byte>(64 * kKiB);
};

struct Echo final : TransportHandler {
  bool accept_write(PeerId, const IncomingWrite&, std::vector<uint32_t>*) override { return true; }
  void on_write(PeerId, const IncomingWrite&) override {}
  Status accept_read(PeerId, uint64_t, std::span<const RemoteSpan>) override {
    return StatusCode::kPermissionDenied;
  }
  void on_peer_closed(PeerId, const Status&) override {}
  void on_message(PeerId, const Message&) override { ++messages; }
  void on_peer(PeerId id, std::span<const std::byte, 16>) override { peer = id; }
  PeerId peer{};
  int messages = 0;
};

TEST_F(RdmaMemoryTest, registration_does_not_block_the_loop) {
  Echo here;
  Echo there;
  TcpTransport a(loop.get(), &here, {});
  TcpTransport b(loop.get(), &there, {});
  const auto port = b.listen("127.0.0.1:0", [](std::span<const std::byte, 16>) { return true; });
  ASSERT_TRUE(port.ok()) << port.status().to_string();
  DoneFlag connected;
  const auto peer = a.connect("127.0.0.1:" + std::to_string(*port), std::array<std::byte, 16>{}, 2,
                              clock.now() + seconds(5), &connected);
  ASSERT_TRUE(peer.ok());
  ASSERT_TRUE(turn_until([&] { return connected.finished && there.peer != PeerId{}; }));
  block(true);
  memory->add_region(kOne, bytes);
  for (SlowNic& nic : nics) nic.wait_inside(1);
  for (int i = 1; i <= 100; ++i) {
    ASSERT_TRUE(a.send_message(*peer, {.body = {}}).ok());
    ASSERT_TRUE(turn_until([&] { return there.messages == i; }));
    ASSERT_TRUE(b.send_message(there.peer, {.body = {}}).ok());
    ASSERT_TRUE(turn_until([&] { return here.messages == i; }));
  }
  EXPECT_EQ(memory->state(kOne), RdmaMemory::State::registering);
  EXPECT_FALSE(covers(bytes));  // operations would use a bounce buffer
  EXPECT_EQ(metrics.registrations_flying.get(), 1u);
  EXPECT_EQ(finished, 0);
  block(false);
  EXPECT_TRUE(registered(kOne).ok());
  EXPECT_TRUE(covers(bytes));
  EXPECT_EQ(finished, 1);
  for (Transport* transport : {static_cast<Transport*>(&a), static_cast<Transport*>(&b)}) {
    DoneFlag closed;
    transport->close(&closed);
    ASSERT_TRUE(turn_until([&] { return closed.finished; }));
  }
}

TEST_F(RdmaMemoryTest, slices_are_registered_in_parallel_by_a_few_threads) {
  const Addresses large(5 * RdmaMemory::kSliceBytes - 4096);
  block(true);
  memory->add_region(kOne, large.span());  // 5 slices with 2 NICs: 10 jobs
  for (SlowNic& nic : nics) nic.wait_inside(RdmaMemory::kThreadsMax / 2);
  block(false);
  ASSERT_TRUE(registered(kOne).ok());
  for (SlowNic& nic : nics) {
    EXPECT_EQ(nic.registered(), kBounce + 5);
    EXPECT_LE(nic.most_inside(), 5);
  }
  EXPECT_EQ(metrics.registrations.get(), 2u * (kBounce + 5));
  std::vector<RdmaGrantEntry> entries;
  memory->find_remote(1, kOne, large.span().subspan(RdmaMemory::kSliceBytes - 100, 300), &entries);
  ASSERT_EQ(entries.size(), 2u);
  EXPECT_EQ(entries[0].length, 100u);
  EXPECT_NE(entries[0].key, entries[1].key);
  memory->remove_region(kOne);
  for (SlowNic& nic : nics) EXPECT_EQ(nic.registered(), kBounce);  // at once: peers have keys
}

TEST_F(RdmaMemoryTest, equal_memory_shares_one_registration) {
  memory->add_region(kOne, bytes);
  ASSERT_TRUE(registered(kOne).ok());
  memory->add_region(kTwo, bytes);
  ASSERT_TRUE(registered(kTwo).ok());
  EXPECT_EQ(nics[0].registered_ever(), kBounce + 1);
  memory->remove_region(kOne);
  EXPECT_TRUE(covers(bytes));
  memory->remove_region(kTwo);
  EXPECT_FALSE(covers(bytes));
  EXPECT_EQ(nics[0].registered(), kBounce);
  // Memory for own use and for peers has different access rights, so it needs two registrations.
  memory->add_region(RegionId{3}, bytes);
  memory->expect(bytes);
  memory->expect(bytes);
  ASSERT_TRUE(turn_until([&] { return metrics.registrations.get() == 2u * (kBounce + 2); }));
  memory->forget(bytes);
  memory->forget(bytes);
  ASSERT_TRUE(turn_until([&] { return nics[1].registered() == kBounce + 1; }));
  EXPECT_TRUE(covers(bytes));
}

/// The owner of the first registration may have given it up, unmapped the memory and mapped other
/// pages there.
TEST_F(RdmaMemoryTest, an_unfinished_registration_is_not_shared) {
  block(true);
  memory->add_region(kOne, bytes);
  for (SlowNic& nic : nics) nic.wait_inside(1);
  memory->add_region(kTwo, bytes);
  for (SlowNic& nic : nics) nic.wait_inside(2);
  block(false);
  ASSERT_TRUE(registered(kOne).ok());
  ASSERT_TRUE(registered(kTwo).ok());
  EXPECT_EQ(nics[0].registered_ever(), kBounce + 2);
  std::vector<RdmaGrantEntry> first, second;
  memory->find_remote(0, kOne, bytes, &first);
  memory->find_remote(0, kTwo, bytes, &second);
  EXPECT_NE(first[0].key, second[0].key);
  memory->remove_region(kOne);
  EXPECT_TRUE(covers(bytes));
  memory->remove_region(kTwo);
  EXPECT_EQ(nics[0].registered(), kBounce);
}

TEST_F(RdmaMemoryTest, memory_forgotten_during_registration_is_never_used) {
  block(true);
  memory->expect(bytes);
  for (SlowNic& nic : nics) nic.wait_inside(1);
  memory->forget(bytes);
  memory->expect(bytes);  // the same addresses may be other memory now
  for (SlowNic& nic : nics) nic.wait_inside(2);
  block(false);
  ASSERT_TRUE(turn_until([&] { return covers(bytes); }));
  ASSERT_TRUE(turn_until([&] { return nics[0].registered() == kBounce + 1 && memory->idle(); }));
  EXPECT_EQ(nics[0].registered_ever(), kBounce + 2);
  EXPECT_EQ(metrics.registrations.get(), 2u * (kBounce + 1));
  EXPECT_EQ(metrics.registration_failures.get(), 0u);
  memory->forget(bytes);
  EXPECT_FALSE(covers(bytes));
  ASSERT_TRUE(turn_until([&] { return memory->idle(); }));
  EXPECT_EQ(nics[0].registered(), kBounce);
}

TEST_F(RdmaMemoryTest, a_failed_registration_is_reported_and_leaves_nothing) {
  const Addresses large(2 * RdmaMemory::kSliceBytes + 4096);  // its last slice is small enough
  nics[1].limit(kMiB);
  memory->add_region(kOne, large.span());
  const Status refused = registered(kOne);
  EXPECT_EQ(refused.code(), StatusCode::kResourceExhausted);
  EXPECT_NE(refused.message().find("RLIMIT_MEMLOCK"), std::string::npos);
  EXPECT_EQ(memory->state(kOne), RdmaMemory::State::failed);
  EXPECT_EQ(registered(kOne).code(), StatusCode::kResourceExhausted);  // also later
  EXPECT_EQ(metrics.registration_failures.get(), 1u);
  ASSERT_TRUE(turn_until([&] { return memory->idle(); }));
  for (SlowNic& nic : nics) EXPECT_EQ(nic.registered(), kBounce);
  nics[1].limit(SIZE_MAX);
  memory->add_region(kTwo, large.span());  // a new region starts a new registration
  EXPECT_TRUE(registered(kTwo).ok());
  memory->remove_region(kOne);
  EXPECT_EQ(memory->state(kTwo), RdmaMemory::State::registered);
}

TEST_F(RdmaMemoryTest, a_dmabuf_is_registered_in_slices_or_refused) {
  const Addresses of_device(2 * RdmaMemory::kSliceBytes);
  Fd file(::memfd_create("dmabuf", MFD_CLOEXEC));
  const int number = file.get();
  memory->add_region(kOne, of_device.span(), std::move(file), 8192);
  ASSERT_TRUE(registered(kOne).ok());
  std::vector<SlowNic::Dmabuf> asked = nics[0].dmabufs();
  ASSERT_EQ(asked.size(), 2u);
  std::sort(asked.begin(), asked.end(),
            [](const auto& left, const auto& right) { return left.offset < right.offset; });
  for (size_t slice = 0; slice < 2; ++slice) {
    EXPECT_EQ(asked[slice].file, number);
    EXPECT_EQ(asked[slice].offset, 8192 + slice * RdmaMemory::kSliceBytes);
    EXPECT_EQ(asked[slice].bytes, RdmaMemory::kSliceBytes);
    EXPECT_EQ(asked[slice].access, RdmaAccess::peers);
  }
  std::vector<RdmaGrantEntry> entries;
  memory->find_remote(0, kOne, of_device.span().subspan(4096, 100), &entries);
  ASSERT_EQ(entries.size(), 1u);
  EXPECT_EQ(entries[0].address, reinterpret_cast<uint64_t>(of_device.span().data()) + 4096);
  memory->remove_region(kOne);
  nics[1].take_no_dmabufs();
  memory->add_region(kTwo, of_device.span(), Fd(::memfd_create("dmabuf", MFD_CLOEXEC)), 0);
  EXPECT_EQ(registered(kTwo).code(), StatusCode::kUnimplemented);
}

TEST_F(RdmaMemoryTest, close_cancels_queued_registrations) {
  const Addresses large(10 * RdmaMemory::kSliceBytes);
  block(true);
  memory->add_region(kOne, large.span());
  memory->expect(bytes);
  for (SlowNic& nic : nics) nic.wait_inside(RdmaMemory::kThreadsMax / 2);
  DoneFlag flag;
  memory->when_registered(kOne, &flag);
  memory->close();
  block(false);
  ASSERT_TRUE(turn_until([&] { return flag.finished && memory->idle(); }));
  EXPECT_EQ(flag.result.code(), StatusCode::kUnavailable);
  EXPECT_EQ(nics[0].registered_ever(), kBounce + static_cast<int>(RdmaMemory::kThreadsMax / 2));
  memory->expect(bytes);  // after close() no registration starts
  memory->forget(bytes);
  EXPECT_TRUE(memory->idle());
}

TEST_F(RdmaMemoryTest, all_slabs_of_a_large_tier_are_registered) {
  constexpr size_t kSlabs = 16384;  // 4 TiB in slabs of the default size
  const Addresses large(kSlabs * 4096);
  for (size_t i = 0; i < kSlabs; ++i) memory->expect(large.span().subspan(i * 4096, 4096));
  ASSERT_TRUE(turn_until([&] { return memory->idle(); }));
  EXPECT_EQ(metrics.registration_failures.get(), 0u);
  EXPECT_EQ(nics[0].registered(), kBounce + static_cast<int>(kSlabs));
  EXPECT_EQ(memory->find_local(0, large.span().last(4096)).bytes, 4096u);
}
}  // namespace
}  // namespace terrace
