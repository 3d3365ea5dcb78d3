// A batch of puts with one OpId. Each item has its own tag. The client requests admission, sends
// the checksums as it computes them, and the node reads the bytes. Loop thread after submission.
#pragma once
#include <deque>
#include <memory>
#include <vector>

#include "client/ops/client_op.h"
#include "proto/data.pb.h"
#include "proto/fragment_map.h"

namespace terrace {

class ClientPut final : public ClientOp {
 public:
  struct Item {
    ChunkKey key;
    FragmentMap map;
    std::vector<SectionSpec> sections;
    std::unique_ptr<proto::PutRequest> request;  // without namespace, deadline and priority
    std::vector<RemoteSpan> readable{};          // readable_spans() of `map`
  };
  /// The memory of `map`, sorted and disjoint. Sorting takes long, so it is not done on the loop.
  static std::vector<RemoteSpan> readable_spans(const FragmentMap& map);
  struct Parts {
    std::vector<std::shared_ptr<Item>> items;  // another put may take them over when this one ends
    std::shared_ptr<const RegionUses> memory;
    bool sources_ready;
  };
  static constexpr uint64_t kSliceBytes = 256 * kKiB;  // hashed per turn of the loop
  // Items of one batch that are requested and not settled. An item takes several round trips, so
  // small ones need many in flight.
  static constexpr uint32_t kItemsInFlightMin = 16;
  static constexpr uint32_t kItemsInFlightMax = 256;
  static constexpr uint64_t kBytesInFlightMax = 16 * kMiB;  // of more than kItemsInFlightMin items

  explicit ClientPut(Parts parts);
  ~ClientPut() override;
  void on_message(uint32_t sub, const Message& message) override;
  Status accept_read(uint32_t sub, std::span<const RemoteSpan> spans) override;
  bool slice() override;
  void source_ready(uint32_t item, uint32_t first, uint32_t count) override;
  void on_credit() override { request_next(); }
  bool uses_device_memory() const override { return parts_.memory->device() != nullptr; }

 private:
  struct SectionRange {
    uint32_t first = 0;
    uint32_t count = 0;
  };
  struct State {
    enum class Phase : uint8_t { waiting, requested, admitted, settled } phase = Phase::waiting;
    StatusCode code = StatusCode::kOk;  // once settled
    uint64_t tag = 0;
    std::vector<uint64_t> starts;       // of the sections, in the object
    std::vector<bool> announced;        // sections that source_ready named
    std::vector<SectionRange> to_hash;  // announced, and no slice sends them yet
    uint32_t hashed = 0;                // number of sections of to_hash.front() that are in slices
    uint64_t unsent_bytes = 0;          // of these sections
    uint64_t at = 0;                    // bytes of the next section that are in slices
    std::vector<uint32_t> crcs;         // computed and not sent
  };
  /// The next units of an item, and the sections whose checksums are sent after them.
  struct UnitRun {
    uint32_t item = 0;
    uint32_t units = 0;
    SectionRange send{};  // empty: later units complete the message
  };
  /// What one ChecksumJob hashes.
  struct Slice {
    std::vector<UnitRun> runs;
    std::vector<uint32_t> crcs;  // empty while the job runs
  };
  Status on_start(uint32_t ns) override;
  void fill(const Status& why, Completion* completion) override;
  void release_memory() override { parts_.memory.reset(); }
  void on_quiesced() override { finish_when_settled(); }

  void choose_threads();
  void request_next();
  bool may_request() const;
  Status send_request(uint32_t index);
  void admitted(uint32_t index);
  void settle(uint32_t index, const Status& outcome);
  void finish_when_settled();
  bool may_hash();
  bool start_slice();
  UnitRun add_units(uint32_t index, uint64_t bytes_max, ChecksumJob* job);
  void send_checksums();
  Status send_source(uint32_t index, SectionRange sections);

  Parts parts_;
  std::vector<State> states_;
  /// Of a job of an I/O thread, and of a message with checksums. The node reads one step while the
  /// next is hashed.
  uint64_t step_bytes_ = kMiB;
  IoThreads* threads_ = nullptr;  // compute the checksums; null: the loop does
  uint32_t ns_ = 0;
  uint32_t next_ = 0;             // first item not yet requested
  uint32_t in_flight_ = 0;        // number of items requested and not settled; each holds a credit
  uint64_t bytes_in_flight_ = 0;  // of these items
  uint32_t settled_ = 0;
  std::deque<Slice> slices_;      // oldest first; jobs end in any order, but are used in this one
  std::deque<uint32_t> hashing_;  // items with bytes to hash, at most one entry each
  Status first_error_;
};
}  // namespace terrace
