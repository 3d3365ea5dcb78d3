#include "server/node/requests/lease_table.h"

#include <string>

namespace terrace {

LeaseTable::~LeaseTable() {
  for (auto& [id, lease] : leases_) loop_->disarm(&lease->timer);
  held_->sub(leases_.size());
}

StatusOr<uint64_t> LeaseTable::grant(std::vector<Pin> pins, Nanos ttl) {
  if (leases_.size() >= leases_max_) {
    return error(StatusCode::kResourceExhausted,
                 "session holds " + std::to_string(leases_.size()) + " leases; at most " +
                     std::to_string(leases_max_) + ": release some");
  }
  const uint64_t id = next_++;
  pins_ += pins.size();
  auto lease = std::make_unique<Lease>(std::move(pins), [this, id] { release(id); });
  loop_->arm(&lease->timer, loop_->now() + ttl);
  leases_.emplace(id, std::move(lease));
  held_->add();
  return id;
}

void LeaseTable::release(uint64_t lease) {
  const auto found = leases_.find(lease);
  if (found == leases_.end()) return;
  // This may run inside the lease's own timer, so the timer is destroyed on a later turn.
  const std::shared_ptr<Lease> gone = std::move(found->second);
  leases_.erase(found);
  held_->sub();
  loop_->disarm(&gone->timer);
  pins_ -= gone->pins.size();
  for (const Pin& pin : gone->pins) pin.will_end();
  gone->pins.clear();
  loop_->defer([gone] {});
}
}  // namespace terrace
