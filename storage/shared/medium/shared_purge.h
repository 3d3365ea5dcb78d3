// Removes the copies that purges select from the shared tier. It reads the header of each copy in
// their namespaces. Blocking, so run it on a thread of storage/shared/medium/shared_calls.h.
#pragma once
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "base/clock.h"
#include "storage/format/object_hints.h"
#include "storage/shared/medium/shared_medium.h"
#include "storage/shared/medium/shared_names.h"

namespace terrace {

class SharedPurge {
 public:
  struct Target {
    NamespaceDigest ns;
    /// Also destroys the bytes, and the namespace's files in the trash and the quarantine.
    bool overwrite = false;
    std::function<bool(const ObjectHints&, SharedGeneration)> selects;
  };
  SharedPurge(std::shared_ptr<SharedMedium> medium, std::vector<Target> targets)
      : medium_(std::move(medium)), targets_(std::move(targets)) {}

  /// Works until `until`, and for one call of the medium at least. Errors: those of the medium.
  Status step(const Clock& clock, Nanos until);
  bool over() const { return targets_.empty(); }
  uint64_t removed() const { return removed_; }

 private:
  Status advance();
  Status list_folders(const Target& target);
  Status look_at(const Target& target, const std::string& name);

  const std::shared_ptr<SharedMedium> medium_;
  std::vector<Target> targets_;       // the last one is the current one, as in the next two
  std::vector<std::string> folders_;  // empty: not listed yet
  std::vector<std::string> names_;
  bool folder_listed_ = false;
  bool folder_changed_ = false;
  uint64_t removed_ = 0;
};
}  // namespace terrace
