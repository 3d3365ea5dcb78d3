// Brings objects to DRAM before clients read them. It is a reader like any other, so it shares its
// reads with the clients that do not wait for it (reader_group.h). Few objects are read at a time,
// so that the devices stay free for those clients. Thread-confined.
#pragma once
#include <cstdint>
#include <deque>
#include <list>

#include "storage/requests/object_reads.h"

namespace terrace {

class Prefetcher {
 public:
  Prefetcher(StoreParts& store, ObjectReads& reads) : store_(store), reads_(reads) {}
  /// As ChunkStore::prefetch.
  Status prefetch(NamespaceId ns, const ChunkKey& key, Op* op);

 private:
  static constexpr size_t kLocalRunningMax = 16;    // each has one read in flight
  static constexpr size_t kSharedRunningMax = 256;  // many share a request, which takes long
  static constexpr uint64_t kPartOfArena = 8;  // the running objects of a queue, unless it is one
  struct Wanted {
    NamespaceId ns{};
    ChunkKey key;
    uint64_t bytes = 0;
    Op* op = nullptr;
  };
  struct Queue;
  struct Job final : Op {
    Job(Prefetcher* o, Queue* q, const Wanted& w) : owner(o), queue(q), wanted(w) {}
    void done(Status result) override {
      result.ok() ? owner->step(this) : owner->end(this, result);
    }
    Prefetcher* const owner;
    Queue* const queue;
    const Wanted wanted;
    ChunkReader reader;
    ReadBuffer buffer;
  };
  struct Queue {
    size_t running_max = 0;
    std::deque<Wanted> waiting{};
    std::list<Job> running{};
    uint64_t running_bytes = 0;
  };
  void pump(Queue* queue);
  void step(Job* job);
  bool read_lacking(Job* job, const ReadPromotion& promotion);
  void end(Job* job, const Status& result);

  StoreParts& store_;
  ObjectReads& reads_;
  Queue local_{kLocalRunningMax};
  Queue shared_{kSharedRunningMax};  // apart, so that this tier does not delay objects on NVMe
};
}  // namespace terrace
