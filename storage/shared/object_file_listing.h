// Lists the object files that releases up to 0.4.0 have written, or still write. No manifest names
// them. A medium without such files takes one request for each period. Thread-confined.
#pragma once
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <set>
#include <utility>
#include <vector>

#include "base/loop/loop.h"
#include "storage/shared/medium/shared_calls.h"
#include "storage/shared/medium/shared_set.h"

namespace terrace {

class ObjectFileListing {
 public:
  /// All outlive the listing.
  struct Parts {
    Loop* loop;
    SharedCalls* calls;
    std::shared_ptr<SharedMedium> medium;
    SharedSet* set;
    SharedMetrics* metrics;
    Nanos period;
    Nanos step;  // a call starts no more requests after this time
    /// As SegmentWriter::Parts::preparation. Release 0.3.0 wrote no records of owners.
    std::function<std::function<Status()>(NamespaceId)> preparation;
    Task on_begin;   // of a pass, which must not see namespaces leave the set
    Task on_change;  // of the set
  };
  explicit ObjectFileListing(Parts parts) : parts_(std::move(parts)) {}
  ~ObjectFileListing() { parts_.loop->disarm(&timer_); }
  void start();
  void stop();

  /// The set has got this namespace.
  void add_namespace(NamespaceId ns);
  /// `then` runs once, when the set has the files of a listing that began after this call. It does
  /// not run after stop().
  void list_again(Task then);

 private:
  void hurry();
  void begin_pass();
  void list_namespace();
  void list_folders();
  void end_pass(bool is_complete);
  /// A failure ends the pass.
  void call(std::function<Status()> work, Task then);

  const Parts parts_;
  std::optional<std::set<NamespaceDigest>> with_files_;  // by the latest listing
  std::vector<NamespaceId> namespaces_;  // remaining ones; the last one is being listed
  std::vector<uint32_t> folders_;        // remaining ones of that namespace
  std::vector<Task> waiting_;            // for the next pass
  std::vector<Task> served_;             // by the running one
  bool is_stopped_ = true;
  bool is_running_ = false;
  bool is_wanted_again_ = false;
  Timer timer_{[this] { begin_pass(); }};
};
}  // namespace terrace
