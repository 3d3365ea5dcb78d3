#include "server/node/requests/put_op.h"

#include <algorithm>
#include <utility>

#include "base/bytes.h"
#include "base/limits.h"
#include "proto/request_fragments.h"
#include "proto/retention_hints.h"
#include "proto/stored_position.h"
#include "server/node/cluster/link_reports.h"
#include "server/node/cluster/node_purges.h"
#include "server/node/learning/prompt_observer.h"
#include "server/service/server_credentials.h"
#include "transport/shm/shm_transport.h"

namespace terrace {
namespace {

constexpr size_t kReadsInFlight = 8;  // groups of one put that are read at once
// A session may have an eighth of the node's puts. It may always have as many as the SDK sends at
// once, and some more that have ended for the client but not yet for the node.
constexpr uint32_t kSessionShare = 8;
constexpr uint32_t kSessionPutsMin = kOperationsPerSessionMax / 2 + 64;
/// For space in DRAM. The put holds a part of its client's save ring meanwhile.
constexpr Nanos kSpaceWaitMax = seconds(2);
constexpr Nanos kSpaceRetryPeriod = milliseconds(1);

Status bad(const std::string& message) {
  return error(StatusCode::kInvalidArgument, "put: " + message);
}

StatusOr<std::vector<SectionSpec>> sections_for(const Namespace& ns, const std::string& packed) {
  TERRACE_ASSIGN_OR_RETURN(std::vector<SectionSpec> sections, unpack_sections(packed));
  if (sections.empty()) sections = ns.sections;
  if (sections.empty()) return bad("a raw object needs a section table");
  TERRACE_RETURN_IF_ERROR(ns.check_sections(sections));
  return sections;
}

/// Engines name blocks by their tokens alone. The prompts of two tenants or models stay apart.
uint64_t scoped_unit(uint64_t unit, const Namespace& ns) {
  if (unit == 0) return 0;
  ByteWriter scoped;
  scoped.u64(unit);
  scoped.text(ns.tenant);
  scoped.text(ns.fingerprint.model_id);
  scoped.text(ns.fingerprint.weights_digest);
  return ChunkKeyHash()(sha256(scoped.take())) | 1;
}

/// `any_tenant`: the session may act as every tenant, so it may name the units of every tenant.
PromptPosition position_of(const proto::PutRequest& request, const Namespace& ns, bool any_tenant) {
  if (any_tenant && request.has_stored_position()) {
    return unpack_position(request.stored_position());
  }
  return position_from_wire(request.unit_kind(), scoped_unit(request.unit(), ns),
                            scoped_unit(request.unit_before(), ns));
}
}  // namespace

PutOp::PutOp(NodeContext* context, Session* session, OpPriority priority, uint64_t tag)
    : Operation(context, session, OpKind::put, priority, tag),
      opened_(this),
      committed_(this),
      flow_(context->pacer, priority, session->tenant(), session->peer(), [this] { pump(); }),
      retry_([this] { pump(); }) {}

PutOp::~PutOp() {
  TERRACE_CHECK(busy_ == 0);
  context_->loop->disarm(&retry_);
}

StatusOr<std::unique_ptr<PutOp>> PutOp::create(NodeContext* context, Session* session, uint64_t tag,
                                               const proto::PutRequest& request) {
  TERRACE_ASSIGN_OR_RETURN(const Namespace* ns, session->opened_namespace(request.namespace_id()));
  TERRACE_ASSIGN_OR_RETURN(const OpPriority priority, priority_of(request.priority()));
  auto op = std::unique_ptr<PutOp>(new PutOp(context, session, priority, tag));
  TERRACE_ASSIGN_OR_RETURN(const auto key, view_keys(request.key(), 1));
  if (key.size() != 1)
    return bad("a key has 32 bytes, not " + std::to_string(request.key().size()));
  if (request.raw_key().size() > kRawKeyBytesMax) {
    return bad("raw key of " + std::to_string(request.raw_key().size()) + " bytes; at most " +
               std::to_string(kRawKeyBytesMax));
  }
  if (request.durability() > static_cast<uint32_t>(Durability::shared)) {
    return bad("durability " + std::to_string(request.durability()) + " is unknown");
  }
  op->spec_.ns = ns->id;
  op->spec_.key = key[0];
  op->spec_.raw_key = request.raw_key();
  op->spec_.durability = static_cast<Durability>(request.durability());
  TERRACE_ASSIGN_OR_RETURN(const auto parent, view_keys(request.parent(), 1));
  if (!parent.empty()) op->spec_.parent = parent[0];
  const bool any_tenant = context->credentials->dev() || session->token().any_tenant;
  op->spec_.position = position_of(request, *ns, any_tenant);
  op->spec_.queued_requests = [prompts = context->prompts](uint64_t name, Nanos since) {
    return prompts->queued_request_of(name, since);
  };
  op->spec_.copy = request.copy();
  op->spec_.is_second_save = request.second_save();
  op->spec_.replace = request.replace();
  op->spec_.patience =
      request.deadline_ms() == 0
          ? kSpaceWaitMax
          : std::min(kSpaceWaitMax, Nanos(milliseconds(request.deadline_ms())) / 2);
  if (request.has_purge_stamp()) {
    if (!context->purges->informed()) {
      return error(StatusCode::kAborted,
                   "put: the node takes no copies until its controller answers");
    }
    op->spec_.purge_stamp = request.purge_stamp();
  }
  WorthHint* const worth = &op->spec_.worth;
  worth->recompute_us = request.recompute_us();
  if (request.has_importance()) worth->importance = request.importance();
  if (!(worth->importance >= 0 && worth->importance <= 1)) {
    return bad("importance " + std::to_string(worth->importance) + "; 0 to 1");
  }
  if (request.has_retention()) {
    TERRACE_ASSIGN_OR_RETURN(op->spec_.retention, unpack_retention(request.retention()));
    op->spec_.pinned_bytes_max = context->pinned_quota();
  }
  TERRACE_ASSIGN_OR_RETURN(op->spec_.sections, sections_for(*ns, request.sections()));
  TERRACE_ASSIGN_OR_RETURN(RequestFragments places, RequestFragments::create(request.pool()));
  TERRACE_ASSIGN_OR_RETURN(op->map_, places.next(request.fragments(), request.blocks()));
  op->logical_bytes_ = total_bytes(op->spec_.sections);
  if (!op->map_.covers(op->logical_bytes_)) {
    return bad("fragments hold " + std::to_string(op->map_.bytes()) +
               " bytes, not the object's [0, " + std::to_string(op->logical_bytes_) + ")");
  }
  op->find_mapped_source();
  op->deadline_ms_ = request.deadline_ms();
  op->announced_.resize(op->spec_.sections.size());
  op->sections_left_ = static_cast<uint32_t>(op->spec_.sections.size());
  return op;
}

void PutOp::find_mapped_source() {
  std::vector<RemoteSpan> spans;
  if (kind_of(session_->peer()) != TransportKind::shm || logical_bytes_ == 0 ||
      map_.locate({0, logical_bytes_}, 1, &spans) < logical_bytes_) {
    return;
  }
  const auto ring =
      context_->shm->mapping(session_->peer(), static_cast<uint64_t>(spans[0].region));
  if (ring != nullptr) mapped_ = {ring, ring->at(spans[0].offset, logical_bytes_).data()};
}

uint64_t PutOp::group_bytes_max() const {
  return mapped_ != nullptr && context_->io_threads != nullptr ? kHandOverBytesMax
                                                               : kFramePayloadBytesMax;
}

void PutOp::start() {
  session_->put_began();
  arm_deadline(deadline_ms_);
  const uint32_t share =
      std::max(kSessionPutsMin, context_->config->store.puts_in_flight_max / kSessionShare);
  if (session_->puts() > share) {
    return end(
        error(StatusCode::kResourceExhausted,
              "put: " + std::to_string(share) + " puts of this session in flight, the limit"));
  }
  if (spec_.position.known() || !context_->prompts->is_behind()) return open();
  // Only its request gives this put a position. Without one, its prompt would leave in fragments.
  ++busy_;
  context_->prompts->after_learning([this] {
    --busy_;
    failure_.ok() ? open() : end(failure_);
  });
}

void PutOp::open() {
  ++busy_;
  const Status started = context_->store->open_writer(spec_, &writer_, &opened_);
  if (!started.ok()) {
    --busy_;
    end(started);
  }
}

void PutOp::opened(Status result) {
  --busy_;
  if (!failure_.ok()) return end(failure_);
  if (!result.ok()) return end(result);
  admitted_ = true;
  proto::PutAdmission admission;
  admission.mutable_outcome()->set_code(0);
  reply(MessageKind::put_admission, admission);
}

void PutOp::source_ready(const proto::PutSource& source) {
  if (!failure_.ok() || committing_) return;
  const uint64_t end = uint64_t{source.first()} + source.count();
  if (!admitted_ || source.count() == 0 || end > spec_.sections.size()) {
    return fail(bad("sections [" + std::to_string(source.first()) + ", " + std::to_string(end) +
                    ") of " + std::to_string(spec_.sections.size()) + " announced"));
  }
  const auto crcs = unpack_words(source.crcs(), kBodyBytesMax / sizeof(uint32_t));
  if (!crcs.ok()) return fail(crcs.status());
  const uint64_t part_max = group_bytes_max();
  size_t next = 0;
  for (uint32_t s = source.first(); s < end; ++s) {
    if (announced_[s]) return fail(bad("section " + std::to_string(s) + " announced twice"));
    announced_[s] = true;
    --sections_left_;
    const uint64_t bytes = spec_.sections[s].bytes;
    for (uint64_t at = 0; at < bytes; at += part_max) {
      const uint64_t part = std::min(part_max, bytes - at);
      const size_t units = units_touched(at, part);
      if (next + units > crcs->size()) {
        return fail(bad(std::to_string(crcs->size()) + " CRCs are too few for the sections"));
      }
      add_to_groups(s, at, part, std::span(*crcs).subspan(next, units));
      next += units;
    }
  }
  if (next != crcs->size()) return fail(bad("more CRCs than units"));
  pump();
}

/// Adds `bytes` at `offset` of the section. Each read costs as much as many bytes, so small
/// sections share one.
void PutOp::add_to_groups(uint32_t section, uint64_t offset, uint64_t bytes,
                          std::span<const uint32_t> crcs) {
  const Group* const last = waiting_.empty() ? nullptr : &waiting_.back();
  const bool joins = last != nullptr && last->bytes + bytes <= group_bytes_max() &&
                     last->object_end == writer_.layout().logical_offset(section) + offset &&
                     offset == 0 && writer_.layout().joins_next(section - 1);
  Group& group = joins ? waiting_.back() : waiting_.emplace_back(Group{section, offset});
  if (!joins) {
    const uint64_t bytes_max = std::min(logical_bytes_, group_bytes_max());
    group.crcs.reserve(units_touched(0, bytes_max));
  }
  group.bytes += bytes;
  group.object_end = writer_.layout().logical_offset(section) + offset + bytes;
  group.crcs.insert(group.crcs.end(), crcs.begin(), crcs.end());
}

void PutOp::pump() {
  bool reading = false;
  size_t wanted = waiting_.size();  // a small put needs one slot only
  for (const auto& slot : slots_) wanted += slot->taken ? 1 : 0;
  while (slots_.size() < std::min(wanted, kReadsInFlight)) {
    slots_.push_back(std::make_unique<Slot>(this));
  }
  for (const auto& slot : slots_) {
    if (!failure_.ok()) break;
    if (!slot->taken && !waiting_.empty()) {
      slot->group = std::move(waiting_.front());
      waiting_.pop_front();
      slot->at = 0;
      slot->taken = true;
    }
    reading |= slot->taken;
    if (slot->busy || !slot->taken || slot->at == slot->group.bytes) continue;
    std::vector<RemoteSpan> sources;
    slot->reading = plan_read(*slot, &sources);
    if (!flow_.acquire(slot->reading)) break;  // pump() runs when the pacer lets this flow continue
    const Status started = read_more(slot.get(), sources);
    if (started.ok()) continue;
    flow_.refund(slot->reading);
    if (started.code() != StatusCode::kResourceExhausted) return fail(started);
    context_->loop->arm(&retry_, context_->loop->now() + kSpaceRetryPeriod);
    break;
  }
  if (busy_ > 0 || committing_) return;
  if (!failure_.ok()) return end(failure_);
  if (reading || !waiting_.empty() || sections_left_ > 0 || !admitted_) return;
  committing_ = true;
  ++busy_;
  if (const Status started = context_->store->commit(&writer_, &committed_); !started.ok()) {
    --busy_;
    end(started);
  }
}

/// Plans the next read of the slot's group: returns its size, and appends its sources in the
/// client's memory.
uint64_t PutOp::plan_read(const Slot& slot, std::vector<RemoteSpan>* sources) const {
  const Group& group = slot.group;
  const uint64_t object_offset =
      writer_.layout().logical_offset(group.section) + group.offset + slot.at;
  const uint64_t bytes =
      map_.locate({object_offset, group.bytes - slot.at}, kFramesFragmentsMax, sources);
  TERRACE_CHECK(bytes > 0);  // create() checked that the fragments cover the object
  return bytes;
}

Status PutOp::read_more(Slot* slot, std::span<const RemoteSpan> sources) {
  const Group& group = slot->group;
  if (mapped_ != nullptr) {
    // The checksums are those of the copy, so it does not matter if the client changes its bytes.
    compute(slot, mapped_.get() + (group.object_end - group.bytes),
            [this, slot] { slot_done(slot, ok_status()); });
    context_->counters->put_mapped_bytes.add(group.bytes);
  } else {
    const std::vector<iovec> into =
        context_->store->memory(&writer_, group.section, group.offset + slot->at, slot->reading);
    TERRACE_RETURN_IF_ERROR(
        context_->transport->read(session_->peer(), {tag(), sources, into}, slot));
  }
  slot->busy = true;
  ++busy_;
  return ok_status();
}

void PutOp::slot_done(Slot* slot, Status result) {
  --busy_;
  slot->busy = false;
  flow_.completed(slot->reading);
  if (!result.ok()) return fail(std::move(result));
  slot->at += slot->reading;
  if (!failure_.ok() || slot->at < slot->group.bytes) return pump();
  if (mapped_ != nullptr || context_->io_threads == nullptr ||
      slot->group.bytes < kHandOverBytesMin) {
    return group_arrived(slot);
  }
  ++busy_;  // the writer keeps its memory until then
  compute(slot, nullptr, [this, slot] {
    --busy_;
    failure_.ok() ? group_arrived(slot) : pump();
  });
}

/// As UnitCrcs::compute(). `then` runs on a later turn.
void PutOp::compute(Slot* slot, const std::byte* source, Task then) {
  const Group& group = slot->group;
  slot->computed = {spec_.key, spec_.sections, group.section, group.first_unit(),
                    context_->store->memory(&writer_, group.section, group.offset, group.bytes)};
  const auto work = [slot, source] { slot->computed.compute(source); };
  if (context_->io_threads != nullptr && group.bytes >= kHandOverBytesMin)
    return context_->io_threads->run_batched(context_->loop, work, std::move(then));
  work();
  context_->loop->defer(std::move(then));
}

void PutOp::group_arrived(Slot* slot) {
  slot->taken = false;
  context_->counters->put_bytes.add(slot->group.bytes);
  Status verified = context_->store->landed(&writer_, slot->group.section, slot->group.first_unit(),
                                            slot->group.crcs, slot->computed.crcs);
  slot->computed.crcs.clear();
  verified.ok() ? pump() : fail(std::move(verified));
}

void PutOp::cancel(StatusCode why) {
  if (!std::exchange(cancelled_, true) && failure_.ok() && why != StatusCode::kUnavailable)
    note_late();
  if (committing_) return;  // too late to cancel: the store reports the result
  fail(why);
}

void PutOp::note_late() {
  const bool waits_for_source = admitted_ && busy_ == 0 && waiting_.empty() && sections_left_ > 0 &&
                                std::ranges::none_of(slots_, &Slot::taken);
  // A client also cancels a save for reasons of its own.
  const bool expired = age() >= 0.9 * milliseconds(deadline_ms_);
  if (age() < LinkReports::kLateMin || !expired || waits_for_source) return;
  DelayCause cause = flow_.at_tenant_limit() ? DelayCause::tenant_limit : DelayCause::link;
  if (!admitted_ || committing_) {
    const bool is_shared = committing_ && spec_.durability == Durability::shared;
    cause = is_shared ? DelayCause::shared_tier : DelayCause::nvme;
  }
  context_->reports->save_late(session_->link(), cause);
}

void PutOp::note_result(const Status& result) {
  if (cancelled_ || context_->draining) return;
  if (result.ok()) return context_->reports->saved(session_->link());
  const StatusCode code = result.code();
  // Errors on the way are the connection's, and end the session.
  const bool refused = code == StatusCode::kResourceExhausted ||
                       (failure_.ok() && (code == StatusCode::kUnavailable ||
                                          code == StatusCode::kDeadlineExceeded));
  if (refused) context_->reports->save_refused(session_->link(), result);
}

/// The first failure ends the put, once nothing is in flight any more.
void PutOp::fail(Status why) {
  const bool first = failure_.ok();
  failure_.update(why);
  if (first) {
    flow_.stop();
    if (!admitted_) context_->store->cancel_open(&writer_);
    waiting_.clear();
    for (const auto& slot : slots_) {
      if (slot->busy && mapped_ == nullptr) context_->transport->cancel(slot.get());
    }
  }
  if (busy_ == 0) end(failure_);
}

void PutOp::committed(Status result) {
  --busy_;
  if (result.ok()) context_->prompts->stored(spec_.ns, spec_.key, spec_.retention);
  end(result);
}

void PutOp::end(const Status& result) {
  note_result(result);
  context_->loop->disarm(&retry_);
  if (AccessLog& accesses = context_->prompts->accesses(); accesses.recording()) {
    ObjectAccess access{"put", name_of(result.code())};
    if (result.ok()) access.tier = Tier::dram;  // every put lands there first
    accesses.add(session_->find_namespace(static_cast<uint32_t>(spec_.ns))->asked, spec_.key,
                 access);
  }
  proto::Outcome outcome;
  outcome.set_code(static_cast<int32_t>(result.code()));
  outcome.set_message(result.message());
  if (admitted_) {
    proto::PutReply body;
    *body.mutable_outcome() = outcome;
    reply(MessageKind::put_reply, body);
  } else {
    proto::PutAdmission body;
    *body.mutable_outcome() = outcome;
    reply(MessageKind::put_admission, body);
  }
  session_->put_ended();  // the client's next put may come before this object is destroyed
  finished(result.code());
}
}  // namespace terrace
