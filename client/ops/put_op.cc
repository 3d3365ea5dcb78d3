#include "client/ops/put_op.h"

#include <algorithm>
#include <string>
#include <utility>

#include "base/system/crc32c.h"
#include "client/ops/object_error.h"
#include "client/ops/operations.h"

namespace terrace {
namespace {

bool is_readable(const std::vector<RemoteSpan>& readable, const RemoteSpan& span) {
  auto after = std::upper_bound(readable.begin(), readable.end(), span,
                                [](const RemoteSpan& wanted, const RemoteSpan& allowed) {
                                  return wanted.region != allowed.region
                                             ? wanted.region < allowed.region
                                             : wanted.offset < allowed.offset;
                                });
  if (after == readable.begin()) return false;
  const RemoteSpan& allowed = *std::prev(after);
  return allowed.region == span.region && span.length <= allowed.length &&
         span.offset - allowed.offset <= allowed.length - span.length;
}
}  // namespace

std::vector<RemoteSpan> ClientPut::readable_spans(const FragmentMap& map) {
  std::vector<RemoteSpan> spans;
  for (const ByteRange& run : map.runs()) map.locate(run, FragmentMap::kNoLimit, &spans);
  std::sort(spans.begin(), spans.end(), [](const RemoteSpan& a, const RemoteSpan& b) {
    return a.region != b.region ? a.region < b.region : a.offset < b.offset;
  });
  std::vector<RemoteSpan> merged;
  for (const RemoteSpan& span : spans) {
    if (!merged.empty() && merged.back().region == span.region &&
        merged.back().offset + merged.back().length >= span.offset) {
      const uint64_t end =
          std::max(merged.back().offset + merged.back().length, span.offset + span.length);
      merged.back().length = end - merged.back().offset;
    } else {
      merged.push_back(span);
    }
  }
  return merged;
}

ClientPut::ClientPut(Parts parts) : parts_(std::move(parts)), states_(parts_.items.size()) {
  for (size_t i = 0; i < states_.size(); ++i) {
    State& state = states_[i];
    uint64_t at = 0;
    for (const SectionSpec& section : parts_.items[i]->sections) {
      state.starts.push_back(at);
      at += section.bytes;
    }
    state.announced.assign(state.starts.size(), parts_.sources_ready);
    if (parts_.sources_ready) {
      state.to_hash.push_back({0, static_cast<uint32_t>(state.starts.size())});
    }
  }
}

ClientPut::~ClientPut() {
  TERRACE_CHECK(in_flight_ == 0);
}

Status ClientPut::on_start(uint32_t ns) {
  ns_ = ns;
  const std::vector<RemoteSpan>& first = parts_.items[0]->readable;
  if (!first.empty() && operations()->links().share(head.node, first[0].region))
    step_bytes_ = kHandOverBytesMax;
  choose_threads();
  request_next();
  return ok_status();
}

void ClientPut::choose_threads() {
  threads_ = operations()->io_threads();
  const PeerId peer = operations()->links().session(head.node).peer();
  if (threads_ != nullptr || uses_device_memory() || kind_of(peer) != TransportKind::tcp) return;
  uint64_t bytes = 0;
  for (const std::shared_ptr<Item>& item : parts_.items) bytes += item->map.bytes();
  threads_ = operations()->checksum_thread()->for_put(bytes);
}

bool ClientPut::may_request() const {
  if (ending() || !started() || next_ == states_.size()) return false;
  return in_flight_ < kItemsInFlightMin ||
         (in_flight_ < kItemsInFlightMax && bytes_in_flight_ < kBytesInFlightMax);
}

void ClientPut::request_next() {
  while (may_request()) {
    if (!operations()->put_credits().take(head.node, head.id)) return;  // on_credit() continues
    ++in_flight_;
    bytes_in_flight_ += parts_.items[next_]->map.bytes();
    const Status requested = send_request(next_++);
    if (!requested.ok()) return end_later(requested);
  }
}

Status ClientPut::send_request(uint32_t index) {
  State& state = states_[index];
  state.phase = State::Phase::requested;
  state.tag = open_tag(index, true);
  proto::PutRequest& request = *parts_.items[index]->request;
  request.set_namespace_id(ns_);
  request.set_deadline_ms(deadline_ms());
  request.set_priority(static_cast<uint32_t>(head.priority));
  return operations()->links().send(head.node, MessageKind::put_request, state.tag, request);
}

void ClientPut::on_message(uint32_t index, const Message& message) {
  State& state = states_[index];
  if (ending() || state.phase == State::Phase::settled) return;
  proto::PutAdmission admission;  // PutReply has the same fields
  const auto size = static_cast<int>(message.body.size());
  const auto kind = static_cast<MessageKind>(message.kind);
  const bool expected =
      (kind == MessageKind::put_admission && state.phase == State::Phase::requested) ||
      (kind == MessageKind::put_reply && state.phase == State::Phase::admitted);
  if (!expected || !admission.ParseFromArray(message.body.data(), size)) {
    return end_later(error(StatusCode::kInternal,
                           "node answered a put with message kind " + std::to_string(message.kind) +
                               " of " + std::to_string(size) + " bytes, which it did not expect"));
  }
  const StatusCode code = status_code_of(admission.outcome().code());
  if (kind == MessageKind::put_admission && code == StatusCode::kOk) return admitted(index);
  settle(index, code == StatusCode::kOk ? ok_status()
                                        : error(code, "node: " + admission.outcome().message()));
}

void ClientPut::admitted(uint32_t index) {
  states_[index].phase = State::Phase::admitted;
  if (states_[index].to_hash.empty()) return;
  hashing_.push_back(index);
  operations()->schedule_slices(head.id);
}

void ClientPut::source_ready(uint32_t item, uint32_t first, uint32_t count) {
  State& state = states_[item];
  if (ending() || state.phase == State::Phase::settled) return;
  for (uint32_t s = first; s < first + count; ++s) {
    if (state.announced[s]) continue;  // announced before, or ready from the start
    state.announced[s] = true;
    SectionRange* const last = state.to_hash.empty() ? nullptr : &state.to_hash.back();
    if (last != nullptr && last->first + last->count == s) {
      ++last->count;
    } else {
      state.to_hash.push_back({s, 1});
    }
  }
  if (state.phase != State::Phase::admitted || state.to_hash.empty()) return;
  if (std::find(hashing_.begin(), hashing_.end(), item) == hashing_.end()) {
    hashing_.push_back(item);
  }
  operations()->schedule_slices(head.id);
}

Status ClientPut::accept_read(uint32_t index, std::span<const RemoteSpan> spans) {
  const State& state = states_[index];
  if (ending() || state.phase != State::Phase::admitted) {
    return error(StatusCode::kCancelled, "this put has ended, or was not admitted");
  }
  for (const RemoteSpan& span : spans) {
    if (is_readable(parts_.items[index]->readable, span)) continue;
    return error(StatusCode::kPermissionDenied,
                 std::to_string(span.length) + " bytes at " + std::to_string(span.offset) +
                     " of region " + std::to_string(static_cast<uint64_t>(span.region)) +
                     " are not in the put's fragments");
  }
  return ok_status();
}

bool ClientPut::may_hash() {
  if (ending() || hashing_.empty()) return false;
  // Each put may have one job, so that the end of a job of its own always continues it.
  if (slices_.empty()) return true;
  return parts_.memory->device() == nullptr && threads_->has_room() &&
         slices_.size() < threads_->jobs_wanted();
}

/// The jobs for the save ring begin in one turn, so that the node gets their checksums together.
bool ClientPut::slice() {
  bool more = start_slice();
  while (more && step_bytes_ == kHandOverBytesMax && !slices_.empty()) more = start_slice();
  return more;
}

bool ClientPut::start_slice() {
  if (!may_hash()) return false;
  uint64_t bytes_max = threads_ == nullptr ? kSliceBytes : step_bytes_;
  if (parts_.memory->device() != nullptr) bytes_max = kBytesInFlightMax;  // a launch takes long
  ChecksumJob job;
  std::vector<UnitRun> runs;
  while (may_hash() && job.bytes() < bytes_max) {
    const State& state = states_[hashing_.front()];
    const bool admitted = state.phase == State::Phase::admitted;
    if (admitted) runs.push_back(add_units(hashing_.front(), bytes_max, &job));
    if (!admitted || state.to_hash.empty()) hashing_.pop_front();
  }
  if (runs.empty()) return false;
  Slice* const slice = &slices_.emplace_back(Slice{std::move(runs), {}});
  compute(std::move(job), threads_, [this, slice](std::span<const uint32_t> crcs) {
    slice->crcs.assign(crcs.begin(), crcs.end());
    send_checksums();
  });
  return may_hash();
}

/// Adds the next units of the item, until the job has `bytes_max` or their checksums fill a
/// message.
ClientPut::UnitRun ClientPut::add_units(uint32_t index, uint64_t bytes_max, ChecksumJob* job) {
  const Item& item = *parts_.items[index];
  State& state = states_[index];
  SectionRange& range = state.to_hash.front();
  UnitRun run{index};
  while (state.hashed < range.count && state.unsent_bytes < step_bytes_) {
    if (job->bytes() >= bytes_max) return run;
    const uint32_t section = range.first + state.hashed;
    const uint64_t section_bytes = item.sections[section].bytes;
    const uint64_t bytes = std::min<uint64_t>(kCrcUnitBytes, section_bytes - state.at);
    job->add(item.map, {state.starts[section] + state.at, bytes}, *parts_.memory,
             unit_crc_seed(item.key, section, static_cast<uint32_t>(state.at / kCrcUnitBytes)));
    ++run.units;
    state.at += bytes;
    if (state.at < section_bytes) continue;
    state.unsent_bytes += std::exchange(state.at, 0);
    ++state.hashed;
  }
  run.send = {range.first, std::exchange(state.hashed, 0)};
  state.unsent_bytes = 0;
  range = {range.first + run.send.count, range.count - run.send.count};
  if (range.count == 0) state.to_hash.erase(state.to_hash.begin());
  return run;
}

void ClientPut::send_checksums() {
  for (; !slices_.empty() && !slices_.front().crcs.empty(); slices_.pop_front()) {
    auto crc = slices_.front().crcs.begin();
    for (const UnitRun& run : slices_.front().runs) {
      State& state = states_[run.item];
      state.crcs.insert(state.crcs.end(), crc, crc + run.units);
      crc += run.units;
      if (run.send.count == 0 || state.phase != State::Phase::admitted) continue;
      const Status sent = send_source(run.item, run.send);
      if (!sent.ok()) end_later(sent);
    }
  }
  if (may_hash()) operations()->schedule_slices(head.id);
}

Status ClientPut::send_source(uint32_t index, SectionRange sections) {
  State& state = states_[index];
  proto::PutSource source;
  source.set_first(sections.first);
  source.set_count(sections.count);
  source.set_crcs(pack_words(state.crcs));
  state.crcs.clear();
  return operations()->links().send(head.node, MessageKind::put_source, state.tag, source);
}

void ClientPut::settle(uint32_t index, const Status& outcome) {
  State& state = states_[index];
  // The node may still read for a put that failed after its admission, but not for one that was
  // never admitted.
  const bool may_be_read = state.phase == State::Phase::admitted && !outcome.ok();
  state.phase = State::Phase::settled;
  state.code = outcome.code();
  ++settled_;
  --in_flight_;
  bytes_in_flight_ -= parts_.items[index]->map.bytes();
  operations()->put_credits().give(head.node);
  if (!outcome.ok() && outcome.code() != StatusCode::kAlreadyExists) {
    first_error_.update(object_error(outcome.code(), parts_.items[index]->key, outcome.message()));
  }
  close_tag(state.tag);
  if (may_be_read) quiesce(state.tag);
  request_next();
  finish_when_settled();
}

void ClientPut::finish_when_settled() {
  if (!ending() && settled_ == states_.size() && !quiescing()) finish(ok_status());
}

void ClientPut::fill(const Status& why, Completion* completion) {
  ClientCounters& counters = *operations()->counters();
  completion->status = first_error_;
  completion->status.update(why);
  for (size_t i = 0; i < states_.size(); ++i) {
    State& state = states_[i];
    if (state.phase != State::Phase::settled) state.code = why.code();
    completion->key_codes.push_back(state.code);
    if (state.code == StatusCode::kAlreadyExists) counters.puts_deduplicated.add();
    if (state.code == StatusCode::kOk) completion->bytes += parts_.items[i]->map.bytes();
  }
  counters.bytes_stored.add(completion->bytes);
  for (; in_flight_ > 0; --in_flight_) operations()->put_credits().give(head.node);
}
}  // namespace terrace
