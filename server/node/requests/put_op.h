// One put: admits it, reads the bytes from the client, verifies each unit, commits and
// acknowledges.
#pragma once
#include <list>
#include <memory>
#include <vector>

#include "proto/data.pb.h"
#include "proto/fragment_map.h"
#include "server/node/requests/session.h"
#include "storage/format/unit_crcs.h"

namespace terrace {

class PutOp final : public Operation {
 public:
  /// kInvalidArgument (key, sections, fragments that do not cover the object, or a section table
  /// that differs from the namespace's: the message names both), kPermissionDenied (namespace).
  static StatusOr<std::unique_ptr<PutOp>> create(NodeContext* context, Session* session,
                                                 uint64_t tag, const proto::PutRequest& request);
  ~PutOp() override;
  void start() override;
  void cancel(StatusCode why) override;
  /// The client announces that sections are ready to be read. Wrong counts end the put.
  void source_ready(const proto::PutSource& source);
  /// Whether the put was admitted and waits for the client's sections.
  bool admitted() const { return admitted_; }

 private:
  /// Up to group_bytes_max() bytes of one section, or several small sections that follow each
  /// other. They may need several reads, and are verified together.
  struct Group {
    uint32_t section = 0;  // the first one
    uint64_t offset = 0;   // in it
    uint64_t bytes = 0;
    uint64_t object_end = 0;  // the logical offset behind its last byte
    std::vector<uint32_t> crcs{};
    uint32_t first_unit() const { return static_cast<uint32_t>(offset / kCrcUnitBytes); }
  };
  struct Slot final : Op {
    explicit Slot(PutOp* o) : owner(o) {}
    void done(Status result) override { owner->slot_done(this, std::move(result)); }
    PutOp* const owner;
    bool busy = false;   // a read is in flight
    bool taken = false;  // `group` has bytes that are not read or verified yet
    Group group;
    uint64_t at = 0;       // bytes of the group that have arrived
    uint64_t reading = 0;  // bytes of the read in flight
    UnitCrcs computed{};   // of `group`, unless the store computes them
  };
  struct Opened final : Op {
    explicit Opened(PutOp* o) : owner(o) {}
    void done(Status result) override { owner->opened(std::move(result)); }
    PutOp* const owner;
  };
  struct Committed final : Op {
    explicit Committed(PutOp* o) : owner(o) {}
    void done(Status result) override { owner->committed(std::move(result)); }
    PutOp* const owner;
  };
  PutOp(NodeContext* context, Session* session, OpPriority priority, uint64_t tag);
  void open();
  void opened(Status result);
  void add_to_groups(uint32_t section, uint64_t offset, uint64_t bytes,
                     std::span<const uint32_t> crcs);
  void find_mapped_source();
  uint64_t group_bytes_max() const;
  void pump();
  uint64_t plan_read(const Slot& slot, std::vector<RemoteSpan>* sources) const;
  Status read_more(Slot* slot, std::span<const RemoteSpan> sources);
  void slot_done(Slot* slot, Status result);
  void compute(Slot* slot, const std::byte* source, Task then);
  void group_arrived(Slot* slot);
  void note_late();
  void note_result(const Status& result);
  void fail(Status why);
  void committed(Status result);
  void end(const Status& result);

  PutSpec spec_;
  FragmentMap map_;
  std::shared_ptr<const std::byte> mapped_;  // the object, if it is in the client's save ring
  uint32_t deadline_ms_ = 0;
  ChunkWriter writer_;
  Opened opened_;
  Committed committed_;
  std::vector<std::unique_ptr<Slot>> slots_;
  std::list<Group> waiting_;
  std::vector<bool> announced_;  // sections that source_ready() has named
  uint32_t sections_left_ = 0;
  uint32_t busy_ = 0;  // reads, checks, the open or the commit in flight
  bool admitted_ = false;
  bool committing_ = false;
  bool cancelled_ = false;
  PacedFlow flow_;
  Timer retry_;  // armed while the client has its maximum of reads in flight
  Status failure_;
  uint64_t logical_bytes_ = 0;
};
}  // namespace terrace
