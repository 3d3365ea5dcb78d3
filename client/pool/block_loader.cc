#include "client/pool/block_loader.h"

#include <algorithm>
#include <string>
#include <utility>

#include "base/limits.h"
#include "client/pool/load_meter.h"
#include "client/pool/part_sizes.h"

namespace terrace {
namespace {

// No layer is ready before all chunks are resolved, so that comes first.
constexpr std::array kSteps = {LoadStep::read_heads, LoadStep::find_cold, LoadStep::find_chunk,
                               LoadStep::nvme_view,  LoadStep::dram_view, LoadStep::hbm_view,
                               LoadStep::ring};

/// A later chunk would overwrite an earlier one. Batches may use equal ids in different pools.
Status check_blocks_differ(std::span<const uint32_t> block_ids) {
  std::vector<uint32_t> ids(block_ids.begin(), block_ids.end());
  std::sort(ids.begin(), ids.end());
  const auto twice = std::adjacent_find(ids.begin(), ids.end());
  if (twice == ids.end()) return ok_status();
  return error(StatusCode::kInvalidArgument,
               "load: block " + std::to_string(*twice) + " would be written to twice");
}

/// Refuses the chunks that the decoder found damaged. Returns the bytes of KV of the others.
uint64_t take_decoded(const Placement& placement, Resolver* resolver, LoadPart* part) {
  for (size_t job = 0; job < placement.jobs.size(); ++job) {
    if (placement.jobs[job].damaged != 0) resolver->refuse(&part->reads[placement.job_reads[job]]);
  }
  const auto good = [](const ChunkRead& read) {
    return read.coded && read.code == StatusCode::kOk;
  };
  return static_cast<uint64_t>(std::ranges::count_if(part->reads, good)) * part->range.bytes;
}
}  // namespace

StatusOr<LoadBatch> BlockLoader::checked(const BlockBatch& batch) const {
  TERRACE_ASSIGN_OR_RETURN(const auto ns, parts_.submitter->namespaces().find(batch.ns));
  TERRACE_ASSIGN_OR_RETURN(BlockMap blocks,
                           BlockMap::create(*ns, batch.pool, batch.block_ids, batch.keys.size()));
  if (ns->codec != nullptr && blocks.object_bytes() > parts_.ring->bytes() / 2) {
    return error(StatusCode::kInvalidArgument,
                 "load: a chunk of a coded namespace has " + std::to_string(blocks.object_bytes()) +
                     " bytes; load_ring_bytes must be at least twice that");
  }
  auto shape = blocks.shape();
  return LoadBatch{batch.ns,
                   std::move(shape),
                   ns->codec,
                   std::move(blocks),
                   {batch.keys.begin(), batch.keys.end()},
                   batch.place,
                   parts_.submitter->sources_of(batch)};
}

StatusOr<OpId> BlockLoader::submit(const BlockTransfer& transfer) {
  const BlockOptions& options = transfer.options;
  TERRACE_ASSIGN_OR_RETURN(
      const RunBatches resolved,
      RunBatches::resolve(parts_.submitter->namespaces(), transfer, RunBatches::Use::load));
  for (size_t b = 0; b < transfer.batches.size(); ++b) {
    if (transfer.is_further_shard(b)) continue;
    TERRACE_RETURN_IF_ERROR(check_blocks_differ(transfer.batches[b].block_ids));
  }
  const std::span<const BlockBatch> batches = resolved.batches();
  std::vector<LoadBatch> own;
  for (const BlockBatch& batch : batches) {
    TERRACE_ASSIGN_OR_RETURN(LoadBatch one, checked(batch));
    if (options.meter != nullptr) options.meter->expected += one.keys.size() * one.shape->bytes();
    own.push_back(std::move(one));
  }
  TERRACE_RETURN_IF_ERROR(parts_.submitter->check_submit({.deadline = options.deadline}));
  TERRACE_ASSIGN_OR_RETURN(const OpId op, transfer.op ? StatusOr<OpId>(*transfer.op)
                                                      : parts_.operations->begin(options));
  LoadProgress progress(own, options.by_layer, part_bytes(parts_.ring->bytes()));
  const auto load = std::make_shared<Load>(Load{op, options, std::move(progress), std::move(own),
                                                resolved.keys(), clock_.now(), options.deadline});
  if (!batches.empty() && !load->batches[0].sources.empty())
    load->source.node = load->batches[0].sources[0];
  load->resolvers.reserve(batches.size());
  for (size_t b = 0; b < batches.size(); ++b) {
    const size_t chunks = batches[b].keys.size();
    std::vector<bool> viewable(chunks);
    if (acquirer_.tries_views()) viewable = parts_.submitter->on_this_host(batches[b]);
    const Resolver& resolver =
        load->resolvers.emplace_back(&load->batches[b], batches[b], std::move(viewable),
                                     load->progress.in_ranges(b), parts_.counters);
    for (uint32_t i = 0; i < chunks; ++i) load->progress.start(b, i, resolver.first_step(i));
  }
  parts_.thread->post([this, load] {
    for (const std::shared_ptr<Load>& other : loads_) {
      if (other->op == load->options.behind) load->ahead = other;
    }
    loads_.push_back(load);
    advance();
  });
  parts_.gate->start({}, options.after, [this, load](const Status& status) {
    parts_.thread->post([this, load, status] { open_gate(load.get(), status); });
  });
  return op;
}

void BlockLoader::open_gate(Load* load, const Status& status) {
  load->gate_open = true;
  load->opened = clock_.now();
  load->viewed_before = viewed_;
  if (!status.ok()) {
    load->stopped = status;  // replaces a cancellation, after which place() may still write
    stop(load, status);
  }
  for (const std::function<void()>& launch : std::exchange(load->at_gate, {})) launch();
  advance();
}

void BlockLoader::cancel(OpId op) {
  for (const std::shared_ptr<Load>& load : loads_) {
    if (load->op == op) stop(load.get(), error(StatusCode::kCancelled, "the load was cancelled"));
  }
  advance();
}

void BlockLoader::stop(Load* load, const Status& why) {
  load->stopped.update(why);
  for (const OpId request : load->asking) parts_.submitter->cancel(request);
}

/// Loads by layer go first, because the engine waits for them.
void BlockLoader::advance() {
  const Nanos now = clock_.now();
  take_turns(true);
  serve_urgent_loads(now);
  take_turns(false);
  for (const std::shared_ptr<Load>& load : loads_) {
    count_wait(load.get(), now);
    report(load.get());
  }
  loads_.remove_if([](const auto& load) { return load->gate_open && load->progress.ended(); });
}

/// One part each, so that a short load does not wait for a long one.
void BlockLoader::take_turns(bool by_layer) {
  for (auto it = loads_.begin(); it != loads_.end();) {
    const auto load = it++;
    if ((*load)->options.by_layer != by_layer || !begin_part(load->get())) continue;
    loads_.splice(loads_.end(), loads_, load);
    if (it == loads_.end()) it = load;
  }
}

/// Loads that take turns all end late. So one that has used a quarter of its deadline goes first.
void BlockLoader::serve_urgent_loads(Nanos now) {
  std::vector<Load*> urgent;
  for (const std::shared_ptr<Load>& load : loads_) {
    if (4 * load->left(now) < 3 * Nanos(load->options.deadline)) urgent.push_back(load.get());
  }
  std::ranges::sort(urgent, {}, [now](const Load* load) { return load->left(now); });
  for (Load* const load : urgent) {
    while (begin_part(load)) {
    }
  }
}

/// No request carries the deadline of a load that waits for room, so a timer does.
void BlockLoader::count_wait(Load* load, Nanos now) {
  const bool lacks_room =
      load->parts == 0 && load->gate_open && load->ahead.expired() && needs_nodes(*load);
  load->time_left = load->left(now);
  load->waiting_since = lacks_room || !load->asking.empty() ? std::optional(now) : std::nullopt;
  if (!lacks_room) return;
  if (load->time_left <= Nanos(0)) {
    return stop(load, error(StatusCode::kDeadlineExceeded,
                            "the deadline passed while other loads held the load ring of " +
                                std::to_string(parts_.ring->bytes()) + " bytes (load_ring_bytes)"));
  }
  const Nanos wake = now + std::min(load->time_left, RingShares::kQuick / 4);
  if (wake >= wakes_at_) return;
  parts_.thread->post_at(wakes_at_ = wake, [this, wake] {
    if (wakes_at_ == wake) wakes_at_ = Nanos::max();
    advance();
  });
}

void BlockLoader::report(Load* load) {
  LoadProgress& progress = load->progress;
  if (!load->stopped.ok()) progress.fail_waiting(load->stopped);
  for (const uint32_t chunk : progress.take_lost()) {
    parts_.operations->completions().mark_lost(load->op, load->keys.keys(chunk),
                                               progress.result().status);
  }
  parts_.operations->completions().set_layers(load->op, progress.layers());
  if (!load->gate_open || !progress.ended()) return;
  Completion done = progress.result();
  for (size_t b = 0; b < load->resolvers.size(); ++b) {
    for (uint32_t i = 0, chunk = progress.first_key(b); i < load->batches[b].keys.size();
         ++i, ++chunk) {
      if (done.key_codes[chunk] == StatusCode::kOk)
        load->resolvers[b].count_loaded(i, load->keys.count(chunk));
    }
  }
  done.key_codes = load->keys.key_codes(done.key_codes);
  done.op = load->op;
  done.user_tag = load->options.user_tag;
  done.elapsed = clock_.now() - load->submitted;
  parts_.operations->publish(std::move(done));
}

/// Otherwise the device may still read its last parts, and the link is free meanwhile.
bool BlockLoader::needs_nodes(const Load& load) {
  const auto waits = [&](LoadStep step) { return load.progress.next(step).has_value(); };
  if (!load.stopped.ok()) return false;
  return !load.gate_open || !load.asking.empty() || std::ranges::any_of(kSteps, waits);
}

bool BlockLoader::begin_part(Load* load) {
  // Behind the gate a load holds its memory for as long as the engine's step takes.
  if (!load->stopped.ok() || (!load->gate_open && load->parts > 0)) return false;
  if (const auto ahead = load->ahead.lock(); ahead != nullptr && needs_nodes(*ahead)) return false;
  load->ahead.reset();
  return std::ranges::any_of(kSteps, [&](LoadStep step) { return begin_part(load, step); });
}

bool BlockLoader::begin_part(Load* load, LoadStep step) {
  const std::optional<size_t> next = load->progress.next(step);
  uint64_t& room = load->room_wanted[static_cast<size_t>(step)];
  if (!next || !acquirer_.has_room(step, room)) return false;
  const LoadProgress::Pass& pass = load->progress.pass(*next);
  const LoadBatch& batch = load->batches[pass.batch];
  const uint64_t ring = parts_.ring->bytes();
  if (batch.codec != nullptr && load->asking.size() >= kCodedRequestsMax) return false;
  if (step == LoadStep::ring && load->bytes_fetching >= fetched_bytes_max(ring)) return false;
  const std::deque<uint32_t>& waiting = pass.waiting[static_cast<size_t>(step)];
  const size_t most = std::min(waiting.size(), chunks_in_part(batch, step, pass.range.bytes));
  uint64_t bytes_max = part_bytes(ring);
  std::optional<RingShares::Grant> grant;
  if (step == LoadStep::ring && !batch.sources.empty()) {
    grant = shares_.offer(batch.sources[waiting[0]], std::min(bytes_max, most * pass.range.bytes),
                          pass.range.bytes, load->parts == 0, clock_.now());
    if (!grant) return false;
    bytes_max = std::min(bytes_max, grant->bytes);
  }
  const auto part = std::make_shared<Part>(
      Part{{&batch, *next, step, pass.range}, load, &load->resolvers[pass.batch]});
  part->reads.reserve(most);
  room = 0;
  for (size_t i = 0; i < most; ++i) {
    if (grant && batch.sources[waiting[i]] != grant->node) break;
    ChunkRead read = part->resolver->resolve(waiting[i], step, pass.range);
    const uint64_t more = ring_bytes_of(read, step);
    const bool counted = load->viewed_in_vain.contains({*next, read.chunk});
    if (i > 0 && (room + more > bytes_max || counted != part->counted)) break;
    part->counted = counted;
    room += more;
    part->reads.push_back(std::move(read));
  }
  if (!acquirer_.has_room(step, room)) return false;
  load->progress.take(*part);
  if (grant) {
    grant->bytes = room;
    shares_.take(part->grant.emplace(*grant), clock_.now());
  }
  acquirer_.begin(part.get(), std::exchange(room, 0));
  if (parts_.device->is_host() && parts_.submitter->may_redirect())
    part->redirection = redirection_of(*part);
  ++load->parts;
  load->bytes_fetching += part->slot.size();
  ask(part);
  return true;
}

void BlockLoader::ask(const PartPointer& part) {
  Load& load = *part->load;
  part->began = clock_.now();
  part->viewed_before = viewed_;
  part->metered = load.options.meter != nullptr && part->step == LoadStep::ring &&
                  std::ranges::none_of(part->reads, &ChunkRead::coded);
  const Nanos left = load.left(part->began);
  part->request = parts_.thread->request(
      [&](OpOptions options) -> StatusOr<OpId> {
        if (left <= Nanos(0)) return error(StatusCode::kDeadlineExceeded, "the deadline passed");
        options.deadline = std::chrono::ceil<milliseconds>(left);
        options.place = part->batch->place;
        return acquirer_.request(part.get(), options,
                                 part->metered ? &load.options.meter->arrived : nullptr);
      },
      [this, part](Completion answer) {
        answered(part, std::move(answer));
        advance();
      });
  load.asking.insert(part->request);
}

void BlockLoader::answered(const PartPointer& part, Completion answer) {
  Load& load = *part->load;
  load.asking.erase(load.asking.find(part->request));
  if (load.stopped.ok() && acquirer_.leave_mirror(part.get(), answer)) return ask(part);
  const Nanos now = clock_.now();
  count_wait(&load, now);
  // Otherwise each further part could wait for the late node as long again.
  if (answer.status.code() == StatusCode::kDeadlineExceeded) load.options.bytes_per_s_min = 0;
  if (part->grant) shares_.give_back(*part->grant, answer.status.ok(), now - part->began, now);
  load.bytes_fetching -= part->slot.size();
  part->answer = std::move(answer);
  acquirer_.answered(part.get());
  if (!part->redirection.empty()) load.progress.after_writing(*part);
  if (!is_source(part->step)) return end_part(part.get(), ok_status());
  if (part->step == LoadStep::ring) advance();  // the next fetch runs while a CPU copies or decodes
  if (load.options.meter != nullptr && !part->metered) {
    for (const ChunkRead& read : part->reads) {
      if (read.first.code == StatusCode::kOk) load.options.meter->arrived += part->range.bytes;
    }
  }
  if (load.gate_open) return place(part);
  load.at_gate.emplace_back([this, part] { place(part); });
}

void BlockLoader::place(const PartPointer& part) {
  const Status& stopped = part->load->stopped;
  // A planned load gives up a slow node, and still wants what the others have delivered.
  const bool wanted =
      part->load->options.meter != nullptr && stopped.code() == StatusCode::kCancelled;
  if (!stopped.ok() && !wanted) return end_part(part.get(), stopped);
  copy(part, head_copies(*part), [this, part] {
    for (ChunkRead& read : part->reads) part->resolver->check(part->range, &read);
    part->load->progress.before_writing(part.get());
    if (part->redirection.empty()) part->placement = placement_of(*part);
    copy(part, std::exchange(part->placement.copies, {}), [this, part] { decode(part); });
  });
}

/// `then` runs after the copies. If the device fails, the part ends instead.
void BlockLoader::copy(const PartPointer& part, std::span<const CopyPiece> pieces,
                       std::function<void()> then) {
  if (pieces.empty()) return then();
  parts_.counters->scatters.add();
  parts_.scatters->start(pieces, std::nullopt,
                         [this, part, then = std::move(then)](const Status& copied) {
                           parts_.thread->post([this, part, then, copied] {
                             copied.ok() ? then() : end_part(part.get(), copied);
                             advance();
                           });
                         });
}

void BlockLoader::decode(const PartPointer& part) {
  if (part->placement.jobs.empty()) return end_part(part.get(), ok_status());
  parts_.counters->scatters.add();
  parts_.scatters->decode(&part->placement.jobs, [this, part,
                                                  began = clock_.now()](const Status& status) {
    parts_.thread->post([this, part, status, began, ended = clock_.now()] {
      if (status.ok()) {
        const uint64_t bytes = take_decoded(part->placement, part->resolver, part.get());
        // Launches run one after the other.
        parts_.measurements->add_decode(part->resolver->exact(), bytes,
                                        ended - std::max(began, std::exchange(decoded_at_, ended)));
      }
      end_part(part.get(), status);
      advance();
    });
  });
}

/// Nullopt: the chunk has ended in this pass, with its code.
std::optional<LoadStep> BlockLoader::next_step(Part* part, size_t index) const {
  ChunkRead& read = part->reads[index];
  if (is_source(part->step)) return acquirer_.next_source(*part, read);
  const std::vector<KeyInfo>& found = part->answer.keys;
  const KeyInfo info = index < found.size() ? found[index] : KeyInfo{.code = read.first.code};
  const LoadStep next = part->step == LoadStep::read_heads
                            ? part->resolver->take_heads(&read)
                            : part->resolver->found(part->step, info, &read);
  return read.code == StatusCode::kOk ? std::optional(next) : std::nullopt;
}

void BlockLoader::end_part(Part* part, const Status& placed) {
  LoadProgress& progress = part->load->progress;
  uint64_t bytes = 0;
  for (size_t i = 0; i < part->reads.size(); ++i) {
    const ChunkRead& read = part->reads[i];
    if (!placed.ok()) {
      progress.failed(part->pass, read.chunk, placed);
    } else if (const std::optional<LoadStep> next = next_step(part, i)) {
      if (read.first.view != nullptr && *next == LoadStep::ring)
        part->load->viewed_in_vain.emplace(part->pass, read.chunk);
      if (*next == LoadStep::nvme_view) part->load->source.tier = Tier::nvme;
      progress.move_on(*part, read.chunk, *next);
    } else if (read.code == StatusCode::kOk) {
      bytes += read.bytes;
      progress.arrived(*part);
    } else {
      const Status& said = part->answer.status;
      progress.failed(part->pass, read.chunk, said.code() == read.code ? said : Status(read.code));
    }
  }
  const TierBytes by_tier = progress.add_bytes(*part, bytes);
  if (bytes > 0) extend_deadlines(*part, bytes);
  if (is_view(part->step) && bytes > 0) count_viewed(*part, by_tier);
  --part->load->parts;
  acquirer_.release(*part);
  const std::vector<ChunkKey> useless = part->resolver->take_useless();
  if (useless.empty()) return;
  parts_.thread->request(
      [&](const OpOptions& options) {
        return parts_.submitter->erase(part->batch->ns, useless, options);
      },
      [](const Completion&) {});
}

BlockLoader::Source BlockLoader::source_of(const Part& part) const {
  Source source{.tier = Tier::dram};
  if (!part.batch->sources.empty()) source.node = part.batch->sources[part.reads[0].chunk];
  for (const Tier tier : {Tier::hbm, Tier::dram, Tier::nvme, Tier::shared}) {
    if (part.answer.tier_bytes[static_cast<size_t>(tier)] > 0) source.tier = tier;
  }
  return source;
}

/// A link that serves other loads is not late. But a fast node or tier must not hide a slow one.
void BlockLoader::extend_deadlines(const Part& part, uint64_t bytes) {
  using Seconds = std::chrono::duration<double>;
  const Source source = source_of(part);
  part.load->source = source;
  const Nanos now = clock_.now();
  for (const std::shared_ptr<Load>& load : loads_) {
    const auto rate = static_cast<double>(load->options.bytes_per_s_min);
    const Source& its = load->source;
    const bool shares_link = its.node == source.node && (!its.tier || its.tier == source.tier);
    if (rate == 0 || !shares_link) continue;
    const Seconds earned(static_cast<double>(bytes) / rate);
    const Seconds used = load->options.deadline - load->left(now);
    load->time_left += std::chrono::duration_cast<Nanos>(std::min(earned, used));
  }
}

/// The parts in flight share the bus, so each one counts with all bytes that its tiers have
/// delivered meanwhile. The time at the gate is the engine's.
void BlockLoader::count_viewed(const Part& part, const TierBytes& bytes) {
  TierBytes delivered{};
  for (size_t tier = 0; tier < kTierCount; ++tier) {
    if (bytes[tier] == 0) continue;
    parts_.counters->bytes_from_views.add(bytes[tier]);
    viewed_[tier] += bytes[tier];
    const uint64_t before = std::max(part.viewed_before[tier], part.load->viewed_before[tier]);
    delivered[tier] = viewed_[tier] - before;
  }
  const uint32_t node = parts_.submitter->holder_of(part.reads[0].first.key);
  if (node == kNoSlot) return;
  const Nanos now = clock_.now();
  parts_.measurements->add_load(node, delivered, false,
                                now - std::max(part.began, part.load->opened), now);
}
}  // namespace terrace
