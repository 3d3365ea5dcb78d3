// Where the fleet's parameters, members, purges and rules of tenants outlive the controller, and
// which controller may change them.
#pragma once
#include <cstdint>
#include <string>

#include "base/status.h"

namespace terrace {

enum class StoredPart : uint8_t { parameters, members, purges, tenants };

/// load(), save() and set_aside() block, and belong to one thread for the parameters and one for
/// the other parts. check() belongs to that of the parameters. term(), leader() and name() are
/// thread-safe and return at once.
class StateStore {
 public:
  virtual ~StateStore() = default;

  /// Nodes can reach this controller at `address`, so it may lead from now on. HOST:PORT.
  virtual void serve(const std::string& address) = 0;

  /// 0: another controller leads, or none. Otherwise this one does, and the number changes whenever
  /// it becomes the leader anew.
  virtual uint64_t term() const = 0;
  /// HOST:PORT of the controller that leads. Empty: none, or there is only this one.
  virtual std::string leader() const = 0;
  /// For the status: "memory", "directory PATH", "etcd HOST:PORT".
  virtual std::string name() const = 0;

  /// Whether the store would take parameters now, if this controller led. Changes nothing.
  virtual Status check() = 0;
  /// kNotFound: there are none yet. Other errors: the store does not answer.
  virtual StatusOr<std::string> load(StoredPart part) = 0;
  /// Stores them for good before it returns. kFailedPrecondition: this controller does not lead any
  /// more, and nothing was stored. After another error they may be stored or not.
  virtual Status save(StoredPart part, const std::string& bytes) = 0;
  /// Moves damaged bytes to another place, so that load() finds none. Returns the place.
  virtual StatusOr<std::string> set_aside(StoredPart part) = 0;
};
}  // namespace terrace
