// The interface to the storage of the shared tier, which many nodes read and write at once. It
// knows names and bytes, not chunks.
//
// Implementations: SharedDirectory (a POSIX file system) and S3Medium (a bucket). Both pass
// tests/contract/shared_medium_contract. All calls block, and several threads may make them at
// once. A call may take any time, so callers need deadlines (storage/shared/medium/shared_calls.h).
#pragma once
#include <sys/uio.h>

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/status.h"

namespace terrace {

struct S3Metrics;

/// What a medium is short of when it refuses an object with kResourceExhausted.
enum class SharedShortage : uint8_t {
  none = 0,
  files = 1,  // the file system has no inodes left
  bytes = 2,  // the file system has no space left
  quota = 3,  // a quota, or a limit of the server
};
const char* name_of(SharedShortage shortage);

/// An object that is open for reading. It never returns bytes of another object, even if its name
/// is removed or replaced meanwhile.
class SharedBytes {
 public:
  virtual ~SharedBytes() = default;
  virtual uint64_t size() const = 0;
  /// As SharedMedium::Facts::age, at the time of opening. nullopt: the medium did not report it.
  virtual std::optional<Nanos> age() const { return std::nullopt; }
  /// Fills all of `into`, or returns an error. kOutOfRange: the object ends before that.
  /// kUnavailable: the medium failed. kNotFound: the name was removed or replaced, and this medium
  /// does not retain the old object.
  virtual Status read(uint64_t offset, std::span<std::byte> into) = 0;
  /// As read(), into several pieces of memory. For large reads.
  virtual Status read_pieces(uint64_t offset, std::span<const iovec> into);
  /// Drops this machine's cached bytes of the object, if it has any and can drop them. The next
  /// read then comes from the medium itself.
  virtual void forget() {}
};

/// Lists a folder of any size in pages. It returns each name that exists during the whole listing,
/// even if other names are removed meanwhile. One thread at a time.
class SharedPages {
 public:
  virtual ~SharedPages() = default;
  /// Returns the next names, which may be none. After an error, start a new listing.
  virtual StatusOr<std::vector<std::string>> next() = 0;
  /// True after the last page.
  virtual bool over() const = 0;
};

/// One of several requests that a medium may work on at once, and its answer.
struct SharedRequest {
  /// read: as SharedMedium::open() and SharedBytes::read_pieces(), for an object that is never
  /// replaced by other bytes. The others: as the functions of SharedMedium, but a removal may also
  /// succeed if there is no such object.
  enum class Kind : uint8_t { read, list, remove, destroy };
  static constexpr size_t kNamesMax = 65536;  // of a listing

  Kind kind = Kind::read;
  std::string name;  // of the object or the folder
  uint64_t offset = 0;
  std::vector<iovec> into{};  // at least one byte
  Status result{};            // kNotFound only if the medium itself is there
  std::vector<std::string> names{};
};

/// Names are relative paths of letters, digits, '.', '-' and '_', with at most four components.
/// Folders are created as needed. Every call can return these errors: kUnavailable (the medium
/// failed; try later), kDeadlineExceeded (no answer; the operation may still take effect),
/// kResourceExhausted (no space, no inodes or no quota), kPermissionDenied, kFailedPrecondition
/// (the medium differs from the configuration).
class SharedMedium {
 public:
  struct Facts {
    uint64_t bytes = 0;
    /// Time since the object was published, created or touched, by the medium's own clock. Some
    /// media report it in whole seconds.
    Nanos age{0};
    /// The recorded time of the last change. Set if several clocks may have set it: then `age` may
    /// be wrong by their difference, and only equality with an earlier value is certain.
    std::optional<int64_t> changed = std::nullopt;
  };
  struct Listed {
    std::string name;
    std::optional<Facts> facts;  // if the listing reports them
  };
  virtual ~SharedMedium() = default;
  /// Checks at the start that the medium is as configured. kNotFound, kInvalidArgument,
  /// kFailedPrecondition, kPermissionDenied: the configuration or the medium must be corrected.
  virtual Status check() = 0;
  /// Checks that the medium can be used now: writes, reads and removes a small object.
  virtual Status probe() = 0;
  /// Stores `pieces` as the object `name`, completely or not at all, even if the caller dies. After
  /// OK it survives a power cut of all machines. Replaces an object of the same name.
  virtual Status publish(const std::string& name, std::span<const iovec> pieces) = 0;
  /// Creates a small object. If several callers try this, one succeeds, and the others get
  /// kAlreadyExists. For a short time readers may see the object empty.
  virtual Status create(const std::string& name, std::string_view bytes) = 0;
  /// kNotFound.
  virtual StatusOr<std::unique_ptr<SharedBytes>> open(const std::string& name) = 0;
  virtual StatusOr<Facts> facts(const std::string& name) = 0;
  /// Sets the age of the object to 0. kNotFound.
  virtual Status touch(const std::string& name) = 0;
  /// Renames exactly this object. Replaces an object of the new name. kNotFound.
  virtual Status move(const std::string& from, const std::string& to) = 0;
  /// Makes earlier moves out of the folder survive a power cut of all machines.
  virtual Status settle(const std::string&) { return ok_status(); }
  /// kNotFound.
  virtual Status remove(const std::string& name) = 0;
  /// As remove(), after writing zeros over the bytes where the medium writes in place.
  virtual Status destroy(const std::string& name) { return remove(name); }
  /// Removes a folder if it is empty, where folders take space.
  virtual void remove_folder(const std::string&) {}
  /// After kResourceExhausted for an object of `bytes`: what the medium is short of.
  virtual SharedShortage shortage(uint64_t /*bytes*/) { return SharedShortage::quota; }
  /// Returns the names of the objects and folders in a folder, in no order, at most `max`. A folder
  /// that does not exist is empty. If there are fewer than `max`, the list is complete.
  /// kResourceExhausted: this medium cannot list so many in one call.
  virtual StatusOr<std::vector<std::string>> list(const std::string& folder, size_t max) = 0;
  /// As list(), with the facts that the listing reports without further requests.
  virtual StatusOr<std::vector<Listed>> list_facts(const std::string& folder, size_t max);
  /// As list(), without a limit. The medium must outlive the result.
  virtual StatusOr<std::unique_ptr<SharedPages>> list_pages(const std::string& folder) = 0;
  /// Sets the result of each request, and returns when all have ended.
  virtual void run(std::span<SharedRequest> requests);
  /// How many requests run() works on at once, without a thread for each.
  virtual size_t requests_at_once() const { return 1; }
  /// kFailedPrecondition: the medium may keep removed objects as old versions.
  virtual Status check_unversioned() { return ok_status(); }
  /// kUnavailable: the whole medium is missing, so kNotFound says nothing about a name.
  virtual Status check_mounted() { return ok_status(); }
  /// True if touch() and move() copy the bytes, so that they take longer for larger objects.
  virtual bool copies() const { return false; }
  /// The requests to the server. Null: the medium has no server, or does not count them.
  virtual const S3Metrics* requests() const { return nullptr; }
};

uint64_t bytes_of(std::span<const iovec> pieces);
}  // namespace terrace
