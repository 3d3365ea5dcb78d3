// RdmaTransport of a build without libibverbs. create() returns an error, so no other method can be
// called.
#include "base/check.h"
#include "transport/rdma/rdma_transport.h"

namespace terrace {

class RdmaTransport::Core {};

StatusOr<std::unique_ptr<RdmaTransport>> RdmaTransport::create(Loop*, TransportHandler*,
                                                               const RdmaOptions&) {
  return error(
      StatusCode::kUnavailable,
      "built without RDMA: libibverbs-dev was not found; install it and rebuild, or use tcp");
}

StatusOr<std::vector<RdmaPortReport>> RdmaTransport::survey(const RdmaOptions& options) {
  return create(nullptr, nullptr, options).status();
}

RdmaTransport::RdmaTransport(std::unique_ptr<Core> core) : core_(std::move(core)) {}
RdmaTransport::~RdmaTransport() = default;

StatusOr<RdmaTransport::Offer> RdmaTransport::open(std::array<std::byte, 16>, size_t, bool) {
  return StatusCode::kUnavailable;
}
Status RdmaTransport::establish(PeerId, const std::string&, Nanos, Op*, RdmaRoutes) {
  return StatusCode::kUnavailable;
}
StatusOr<RdmaTransport::Offer> RdmaTransport::accept(std::array<std::byte, 16>, const std::string&,
                                                     RdmaRoutes) {
  return StatusCode::kUnavailable;
}
StatusOr<RdmaRoutes> RdmaTransport::pair_ports(const std::string&) const {
  return StatusCode::kUnavailable;
}
StatusOr<RdmaRoutes> RdmaTransport::resolve_routes(const Offer&, const std::string&) const {
  return StatusCode::kUnavailable;
}
const std::vector<RdmaPortReport>& RdmaTransport::ports() const {
  static const std::vector<RdmaPortReport> none;
  return none;
}
const RdmaMetrics& RdmaTransport::metrics() const {
  static const RdmaMetrics none;
  return none;
}
StatusOr<RegionId> RdmaTransport::register_region(std::span<std::byte>) {
  return StatusCode::kUnavailable;
}
StatusOr<RegionId> RdmaTransport::register_device_memory(const DeviceMemory&) {
  return StatusCode::kUnavailable;
}
bool RdmaTransport::reaches(PeerId, RegionId) const {
  return false;
}
void RdmaTransport::when_prepared(RegionId, Op*) {
  TERRACE_CHECK(false);  // create() makes no transport to call this on
}
Status RdmaTransport::unregister_region(RegionId) {
  return StatusCode::kUnavailable;
}
bool RdmaTransport::region_in_use(RegionId) const {
  return false;
}
void RdmaTransport::expect_memory(std::span<std::byte>) {}
void RdmaTransport::forget_memory(std::span<std::byte>) {}
Status RdmaTransport::send_message(PeerId, const Message&) {
  return StatusCode::kUnavailable;
}
Status RdmaTransport::write(PeerId, const Write&, Op*) {
  return StatusCode::kUnavailable;
}
Status RdmaTransport::read(PeerId, const Read&, Op*) {
  return StatusCode::kUnavailable;
}
void RdmaTransport::cancel(Op*) {}
void RdmaTransport::quiesce(PeerId, uint64_t, Op*) {
  TERRACE_CHECK(false);  // create() makes no transport to call this on
}
uint64_t RdmaTransport::queued_bytes(PeerId) const {
  return 0;
}
void RdmaTransport::close_peer(PeerId, Status) {}
void RdmaTransport::close(Op*) {
  TERRACE_CHECK(false);  // create() makes no transport to call this on
}
}  // namespace terrace
