#include "client/ops/fetch_op.h"

#include <algorithm>
#include <string>

#include "client/ops/operations.h"

namespace terrace {
namespace {

std::string_view text_of(std::span<const std::byte> bytes) {
  return {reinterpret_cast<const char*>(bytes.data()), bytes.size()};
}
}  // namespace

Status ClientFetch::on_start(uint32_t ns) {
  proto::FetchRequest request = std::move(parts_.request);
  auto& session = operations()->links().session(head.node);
  add_fetch_items(parts_.check->wanted(), session.takes_packed_fetch(), &request);
  if (request.by_object() && parts_.bytes_arrived == nullptr) {  // the caller counts no bytes
    uint64_t bytes = 0;
    for (const WantedObject& item : parts_.check->wanted()) bytes += item.map.bytes();
    request.set_frame_bytes(session.frames().frame_bytes(bytes, head.submitted));
  }
  request.set_namespace_id(ns);
  request.set_lease(operations()->grants().remote_id_of(parts_.lease, head.node));
  request.set_deadline_ms(deadline_ms());
  request.set_priority(static_cast<uint32_t>(head.priority));
  tag_ = open_tag(0, true);
  publish_layers();  // layers without requested bytes are ready at once
  return operations()->links().send(head.node, MessageKind::fetch_request, tag_, request);
}

void ClientFetch::refuse(Status why) {
  if (refused_) return;
  refused_ = true;
  end_later(std::move(why));
}

/// Sets deliveries_ to those of `write`.
Status ClientFetch::parse(const IncomingWrite& write) {
  const std::string_view body = text_of(write.body);
  if (!deliveries_.empty() && body == parsed_body_) return ok_status();
  StatusOr<std::vector<Delivery>> deliveries = unpack_deliveries(body, kDeliveriesPerLongFrameMax);
  if (!deliveries.ok()) {
    return error(StatusCode::kInternal,
                 "node sent a data frame that does not parse: " + deliveries.status().message());
  }
  deliveries_ = *std::move(deliveries);
  parsed_body_ = body;
  return ok_status();
}

bool ClientFetch::accept_write(const IncomingWrite& write, std::vector<uint32_t>* crc_runs) {
  if (ending() || refused_) return false;
  if (replied_ && frames_accepted_ == reply_.frames()) {
    refuse(unexpected_frame());
    return false;
  }
  Status claimed = parse(write);
  if (claimed.ok()) claimed = parts_.check->claim(deliveries_, write.targets);
  if (!claimed.ok()) {
    refuse(claimed);
    return false;
  }
  if (parts_.verify) DeliveryCheck::unit_lengths(deliveries_, crc_runs);
  if (!parts_.redirection.empty()) {
    TERRACE_CHECK(write.destinations != nullptr);
    *write.destinations = redirect(*write.destinations, parts_.redirection);
  }
  ++frames_accepted_;
  return true;
}

void ClientFetch::on_write(const IncomingWrite& write) {
  if (ending() || refused_) return;
  const Status parsed = parse(write);
  TERRACE_CHECK(parsed.ok());                     // accept_write() has parsed the same bytes
  if (parts_.verify && write.run_crcs.empty()) {  // a network card wrote the bytes
    ChecksumJob job = parts_.check->checksums_of(deliveries_, *parts_.memory);
    compute(
        std::move(job), operations()->io_threads(),
        [this, frame = deliveries_](std::span<const uint32_t> sums) { check_frame(frame, sums); });
  } else {
    check_frame(deliveries_, write.run_crcs);
  }
  finish_when_whole();
}

void ClientFetch::check_frame(std::span<const Delivery> deliveries,
                              std::span<const uint32_t> unit_sums) {
  DeliveryCheck& check = *parts_.check;
  const uint64_t verified = check.bytes_verified();
  const uint64_t failures = check.crc_failures();
  const uint64_t good = check.bytes_good();
  check.check_delivered(deliveries, parts_.verify, unit_sums);
  if (parts_.bytes_arrived != nullptr) {
    parts_.bytes_arrived->fetch_add(check.bytes_good() - good, std::memory_order_relaxed);
  }
  ClientCounters& counters = *operations()->counters();
  counters.bytes_verified.add(check.bytes_verified() - verified);
  counters.crc_failures.add(check.crc_failures() - failures);
  publish_layers();
  ++frames_delivered_;
}

void ClientFetch::publish_layers() {
  if (parts_.check->layers_ready() == layers_published_) return;
  layers_published_ = parts_.check->layers_ready();
  operations()->set_layers(*this, layers_published_);
}

void ClientFetch::on_message(uint32_t, const Message& message) {
  if (ending() || refused_ || replied_) return;
  if (message.kind != static_cast<uint16_t>(MessageKind::fetch_reply) ||
      !reply_.ParseFromArray(message.body.data(), static_cast<int>(message.body.size()))) {
    return refuse(error(StatusCode::kInternal, "node answered a fetch with message kind " +
                                                   std::to_string(message.kind) + " of " +
                                                   std::to_string(message.body.size()) + " bytes"));
  }
  const bool refusal = reply_.outcome().code() != 0 && reply_.codes().empty();
  if (!refusal && reply_.codes().size() != parts_.check->items()) {
    return refuse(error(StatusCode::kInternal,
                        "node answered with " + std::to_string(reply_.codes().size()) +
                            " codes for " + std::to_string(parts_.check->items()) + " keys"));
  }
  replied_ = true;
  finish_when_whole();
}

/// The error when the client accepted more frames than the reply counts.
Status ClientFetch::unexpected_frame() const {
  // Over RDMA, a node that ends a fetch early may abandon frames that the client has already
  // accepted.
  const StatusCode outcome = status_code_of(reply_.outcome().code());
  if (outcome != StatusCode::kOk) return error(outcome, "node: " + reply_.outcome().message());
  return error(StatusCode::kInternal, "node says it sent " + std::to_string(reply_.frames()) +
                                          " frames, but more arrived");
}

void ClientFetch::finish_when_whole() {
  if (!replied_ || refused_) return;
  // An accepted frame may still be on its way into memory. Only a quiesce ends that.
  if (frames_accepted_ > reply_.frames()) return refuse(unexpected_frame());
  if (frames_delivered_ < reply_.frames()) return;
  close_tag(tag_);
  finish(ok_status());
}

StatusCode ClientFetch::code_of(size_t item, const Status& why) const {
  const DeliveryCheck& check = *parts_.check;
  if (check.failed(item)) return StatusCode::kDataLoss;
  // Every byte arrived and matched, so a failure of other items does not matter.
  if (check.whole(item) && why.code() != StatusCode::kInternal) return StatusCode::kOk;
  if (!why.ok()) return why.code();
  StatusCode said = status_code_of(reply_.outcome().code());
  if (item < reply_.codes().size()) {
    said = status_code_of(static_cast<unsigned char>(reply_.codes()[item]));
  }
  return said == StatusCode::kOk ? StatusCode::kDataLoss : said;
}

void ClientFetch::fill(const Status& why, Completion* completion) {
  const DeliveryCheck& check = *parts_.check;
  const StatusCode outcome = status_code_of(reply_.outcome().code());
  completion->status = why;
  if (outcome != StatusCode::kOk) {
    completion->status.update(error(outcome, "node: " + reply_.outcome().message()));
  }
  std::vector<ChunkKey> damaged;
  for (size_t i = 0; i < check.items(); ++i) {
    StatusCode code = code_of(i, why);
    // kNotFound promises unchanged memory, as a key's code and as the status of all that failed.
    if (code == StatusCode::kNotFound && check.written(i)) code = StatusCode::kAborted;
    if (check.failed(i)) damaged.push_back(check.key(i));
    completion->key_codes.push_back(code);
    if (code == StatusCode::kNotFound && !on_done) operations()->counters()->misses.add();
    const StatusCode so_far = completion->status.code();
    if (code == StatusCode::kOk || code == so_far) continue;
    if (so_far != StatusCode::kOk && so_far != StatusCode::kNotFound) continue;
    completion->status =
        error(code, "key " + std::to_string(i) + " of " + std::to_string(check.items()) + " (" +
                        check.key(i).hex().substr(0, 16) + "...): " + name_of(code));
  }
  if (!damaged.empty()) operations()->report_damage(head, damaged);
  completion->bytes = check.bytes_good();
  operations()->counters()->bytes_fetched.add(completion->bytes);
  completion->tier_bytes = check.tier_bytes();
  const Nanos now = operations()->loop()->now();
  if (!started()) return;
  operations()->links().session(head.node).frames().fetched(completion->bytes, now - head.submitted,
                                                            now);
}
}  // namespace terrace
