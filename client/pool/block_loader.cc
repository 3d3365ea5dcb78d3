#include "client/pool/block_loader.h"

#include <algorithm>
#include <string>
#include <utility>

#include "base/limits.h"
#include "client/pool/coded_batch.h"
#include "client/pool/load_meter.h"
#include "client/pool/part_sizes.h"

namespace terrace {
namespace {

constexpr size_t kViewPartsMax = 8, kRingPartsMax = 64;
constexpr Nanos kHbmPause = seconds(1);

std::vector<ChunkKey> keys_of(const LoadPart& part) {
  std::vector<ChunkKey> keys;
  keys.reserve(part.objects.size());
  for (const uint32_t object : part.objects) keys.push_back(part.batch->keys[object]);
  return keys;
}

bool is_view(LoadSource source) {
  return source == LoadSource::hbm_view || source == LoadSource::dram_view;
}

/// A later chunk would overwrite an earlier one. Batches may use equal ids in different pools.
Status check_blocks_differ(std::span<const uint32_t> block_ids) {
  std::vector<uint32_t> ids(block_ids.begin(), block_ids.end());
  std::sort(ids.begin(), ids.end());
  const auto twice = std::adjacent_find(ids.begin(), ids.end());
  if (twice == ids.end()) return ok_status();
  return error(StatusCode::kInvalidArgument,
               "load: block " + std::to_string(*twice) + " would be written to twice");
}

/// Appends the copies of the part's range of one view.
void add_view(const LoadPart& part, uint32_t object, const ObjectView& view,
              std::vector<CopyPiece>* out) {
  uint64_t at = 0;
  for (const ViewedSection& section : view.sections) {
    for (const std::span<const std::byte> piece : section.pieces) {
      const uint64_t begin = std::max(at, part.begin), end = std::min(at + piece.size(), part.end);
      if (begin < end) {
        part.batch->blocks.add_pieces(object, begin, piece.subspan(begin - at, end - begin),
                                      PagedDirection::scatter, out);
      }
      at += piece.size();
    }
  }
}

bool has_shape(const ObjectView& view, const ObjectShape& shape) {
  return std::equal(view.sections.begin(), view.sections.end(), shape.sections.begin(),
                    shape.sections.end(),
                    [](const ViewedSection& a, const SectionSpec& b) { return a.spec == b; });
}
}  // namespace

Tier BlockLoader::Part::tier() const {
  if (work.source == LoadSource::hbm_view) return Tier::hbm;
  if (work.source == LoadSource::dram_view) return Tier::dram;
  const auto* const most = std::max_element(answer.tier_bytes.begin(), answer.tier_bytes.end());
  return static_cast<Tier>(most - answer.tier_bytes.begin());
}

StatusOr<OpId> BlockLoader::submit(std::span<const BlockBatch> batches,
                                   const BlockOptions& options) {
  if (options.by_layer && batches.size() != 1) {
    return error(StatusCode::kInvalidArgument,
                 "a load by layer of " + std::to_string(batches.size()) + " batches; it takes one");
  }
  std::vector<LoadBatch> own;
  std::vector<LoadSource> sources;
  for (const BlockBatch& batch : batches) {
    TERRACE_ASSIGN_OR_RETURN(const auto ns, parts_.context->info(batch.ns));
    const size_t count = batch.keys.size();
    const uint64_t bytes = ns->chunk_shape->bytes();
    TERRACE_ASSIGN_OR_RETURN(BlockMap blocks,
                             BlockMap::create(*ns, batch.pool, batch.block_ids, count));
    TERRACE_RETURN_IF_ERROR(check_blocks_differ(batch.block_ids));
    if (options.meter != nullptr) options.meter->expected += count * bytes;
    own.push_back({batch.ns,
                   ns->chunk_shape,
                   std::move(blocks),
                   {batch.keys.begin(), batch.keys.end()},
                   batch.place});
    for (const bool local : parts_.device->reads_views() ? parts_.context->on_this_host(batch)
                                                         : std::vector<bool>(count)) {
      sources.push_back(local ? LoadSource::hbm_view : LoadSource::ring);
    }
    if (ns->codec == nullptr) continue;
    if (bytes > parts_.ring->bytes() / 2) {
      return error(StatusCode::kInvalidArgument,
                   "load: a chunk of a coded namespace has " + std::to_string(bytes) +
                       " bytes; load_ring_bytes must be at least twice that");
    }
    own.back().coded = std::make_shared<CodedBatch>(
        ns->codec, batch, std::span(sources).last(count), &parts_.context->counters());
  }
  TERRACE_ASSIGN_OR_RETURN(const OpId op, parts_.context->begin(options));
  const auto load = std::make_shared<Load>(Load{
      op, options.user_tag, options.by_layer,
      LoadProgress(std::move(own), sources, options.by_layer, part_bytes(parts_.ring->bytes())),
      clock_.now(), options.deadline});
  load->meter = options.meter;
  parts_.thread->post([this, load] {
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
  if (!status.ok()) stop(load, status);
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
  for (const OpId request : load->asking) parts_.client->cancel(request);
}

/// The loads take turns, one part each, so that a short load does not wait for a long one. Loads by
/// layer go first, because the engine waits for them.
void BlockLoader::advance() {
  for (const bool by_layer : {true, false}) {
    for (auto it = loads_.begin(); it != loads_.end();) {
      const auto load = it++;
      if ((*load)->by_layer != by_layer || !begin_part(load->get())) continue;
      loads_.splice(loads_.end(), loads_, load);
      if (it == loads_.end()) it = load;
    }
  }
  for (const std::shared_ptr<Load>& load : loads_) report(load.get());
  loads_.remove_if([](const auto& load) { return load->gate_open && load->progress.ended(); });
}

void BlockLoader::report(Load* load) {
  LoadProgress& progress = load->progress;
  if (!load->stopped.ok()) progress.fail_waiting(load->stopped);
  for (const uint32_t key : progress.take_lost()) {
    parts_.context->mark_lost(load->op, key, progress.result().status);
  }
  parts_.context->set_layers(load->op, progress.layers());
  if (!load->gate_open || !progress.ended()) return;
  Completion done = progress.result();
  done.op = load->op;
  done.user_tag = load->user_tag;
  done.elapsed = clock_.now() - load->submitted;
  parts_.context->publish(std::move(done));
}

bool BlockLoader::begin_part(Load* load) {
  // Behind the gate a load holds its memory for as long as the engine's step takes.
  if (!load->stopped.ok() || (!load->gate_open && load->parts > 0)) return false;
  return begin_find(load, LoadSource::find_cold) || begin_views(load, LoadSource::dram_view) ||
         begin_views(load, LoadSource::hbm_view) || begin_fetch(load, LoadSource::parts) ||
         begin_fetch(load, LoadSource::ring) || begin_find(load, LoadSource::find_hot);
}

bool BlockLoader::begin_views(Load* load, LoadSource source) {
  const std::optional<LoadProgress::Next> next = load->progress.next(source);
  if (!next || view_parts_ == kViewPartsMax || view_quota_full_) return false;
  ++view_parts_;
  const auto part = std::make_shared<Part>(
      Part{load, load->progress.take(source, objects_in(kPartBytesMax, next->bytes))});
  part->views_released = views_released_;
  if (clock_.now() < hbm_again_) part->work.source = LoadSource::dram_view;
  ask(part, [this, &work = part->work](const OpOptions& options) {
    return work.source == LoadSource::hbm_view
               ? parts_.client->device_view(work.batch->ns, keys_of(work), options)
               : parts_.client->view(work.batch->ns, keys_of(work), options);
  });
  return true;
}

bool BlockLoader::begin_fetch(Load* load, LoadSource source) {
  const std::optional<LoadProgress::Next> next = load->progress.next(source);
  if (!next || ring_parts_ == kRingPartsMax) return false;
  const LoadBatch& batch = *next->batch;
  if (batch.coded != nullptr && load->asking.size() >= kCodedRequestsMax) return false;
  if (load->bytes_fetching >= fetched_bytes_max(parts_.ring->bytes())) return false;
  // One slot for the whole part: parts do not shrink to the gaps that others leave.
  const size_t objects = objects_to_fetch(*next, parts_.ring->bytes());
  const std::span<std::byte> slot = parts_.ring->take(objects * next->bytes);
  if (slot.empty()) return false;
  ++ring_parts_;
  const auto part = std::make_shared<Part>(Part{load, load->progress.take(source, objects)});
  part->slot = slot;
  load->bytes_fetching += slot.size();
  ask(part, [this, &part](const OpOptions& given) { return fetch(*part, given); });
  return true;
}

StatusOr<OpId> BlockLoader::fetch(const Part& part, const OpOptions& given) const {
  const LoadPart& work = part.work;
  std::vector<CodedBatch::Fetched> objects;
  if (work.source == LoadSource::parts) {
    objects = work.batch->coded->to_fetch(work, part.slot);
  } else {
    for (size_t i = 0; i < work.objects.size(); ++i)
      objects.push_back({work.batch->keys[work.objects[i]], part.slot_of(i)});
  }
  std::vector<Fragment> fragments(objects.size());
  std::vector<FetchItem> items(objects.size());
  for (size_t i = 0; i < items.size(); ++i) {
    fragments[i] = parts_.ring->fragment(work.begin, objects[i].into);
    items[i] = {objects[i].key, {&fragments[i], 1}};
  }
  FetchOptions options{given};
  options.uncounted = work.begin > 0;
  options.by_object = true;
  if (part.load->meter != nullptr && work.source == LoadSource::ring) {
    options.bytes_arrived = &part.load->meter->arrived;
  }
  return parts_.client->fetch(work.batch->ns, items, options);
}

void BlockLoader::ask(const PartPointer& part,
                      const std::function<StatusOr<OpId>(const OpOptions&)>& submit) {
  Load& load = *part->load;
  part->began = clock_.now();
  if (load.asking.empty()) load.asking_since = part->began;
  const Nanos left = load.time_left - (part->began - load.asking_since);
  ++load.parts;
  part->request = parts_.thread->request(
      [&](OpOptions options) -> StatusOr<OpId> {
        if (left <= Nanos(0)) return error(StatusCode::kDeadlineExceeded, "the deadline passed");
        options.deadline = std::chrono::ceil<milliseconds>(left);
        options.place = part->work.batch->place;
        return submit(options);
      },
      [this, part](Completion answer) { answered(part, std::move(answer)); });
  load.asking.insert(part->request);
}

void BlockLoader::answered(const PartPointer& part, Completion answer) {
  Load& load = *part->load;
  load.asking.erase(load.asking.find(part->request));
  if (load.asking.empty()) load.time_left -= clock_.now() - load.asking_since;
  part->answer = std::move(answer);
  load.bytes_fetching -= part->slot.size();
  const LoadPart& work = part->work;
  if (work.source == LoadSource::find_hot || work.source == LoadSource::find_cold) {
    --load.parts;
    route(*part);
    return advance();
  }
  std::vector<StatusCode>& codes = part->answer.key_codes;
  const size_t asked_max = work.objects.size() * (work.source == LoadSource::parts ? 2 : 1);
  while (codes.size() < asked_max) codes.push_back(key_code(part->answer, codes.size()));
  if (is_view(work.source)) check_views(part.get());
  if (work.source == LoadSource::parts) {
    part->jobs = work.batch->coded->arrived(work, part->slot, &codes);
  }
  if (!part->slot.empty()) advance();  // the next fetch runs while a CPU copies or decodes
  if (load.meter != nullptr && work.source != LoadSource::ring) {
    const auto good =
        static_cast<uint64_t>(std::count(codes.begin(), codes.end(), StatusCode::kOk));
    load.meter->arrived += good * work.bytes_each();
  }
  if (load.gate_open) {
    scatter(part);
  } else {
    load.at_gate.emplace_back([this, part] { scatter(part); });
  }
  advance();
}

/// Afterwards the code of a key is kOk only if the device can read its view.
void BlockLoader::check_views(Part* part) {
  std::vector<StatusCode>& codes = part->answer.key_codes;
  part->answer.views.resize(codes.size());
  mappings_.update();
  for (size_t i = 0; i < codes.size(); ++i) {
    const ObjectView& view = part->answer.views[i];
    if (codes[i] != StatusCode::kOk) continue;
    ++views_granted_;
    if (!has_shape(view, *part->work.batch->shape) || !mappings_.readable(view)) {
      codes[i] = StatusCode::kFailedPrecondition;
    }
  }
  const auto has = [&codes](StatusCode code) {
    return std::count(codes.begin(), codes.end(), code);
  };
  if (part->work.source == LoadSource::hbm_view) {
    if (has(StatusCode::kOk) == 0) hbm_again_ = clock_.now() + kHbmPause;
  } else if (has(StatusCode::kResourceExhausted) > 0 && views_granted_ > part->views_released) {
    // This client had views while the node answered.
    part->waits_for_quota = true;
    view_quota_full_ = views_granted_ > views_released_;
  }
}

void BlockLoader::scatter(const PartPointer& part) {
  const LoadPart& work = part->work;
  const Status& stopped = part->load->stopped;
  // A planned load gives up a slow node, and still wants what the others have delivered.
  const bool wanted = part->load->meter != nullptr && stopped.code() == StatusCode::kCancelled;
  if (!stopped.ok() && !wanted) return end_part(*part, stopped);
  if (!part->jobs.empty()) return decode(part);
  std::vector<CopyPiece> pieces;
  for (size_t i = 0; i < work.objects.size(); ++i) {
    if (part->answer.key_codes[i] != StatusCode::kOk) continue;
    if (work.source == LoadSource::ring) {
      work.batch->blocks.add_pieces(work.objects[i], work.begin, part->slot_of(i),
                                    PagedDirection::scatter, &pieces);
    } else {
      add_view(work, work.objects[i], part->answer.views[i], &pieces);
    }
  }
  if (pieces.empty()) return end_part(*part, ok_status());
  parts_.context->counters().scatters.add();
  parts_.scatters->start(pieces, std::nullopt, [this, part](const Status& copied) {
    parts_.thread->post([this, part, copied] {
      end_part(*part, copied);
      advance();
    });
  });
}

void BlockLoader::end_part(const Part& part, const Status& copied) {
  const LoadPart& work = part.work;
  const uint64_t before = part.load->progress.result().bytes;
  for (size_t i = 0; i < work.objects.size(); ++i) settle(part, i, copied);
  --part.load->parts;
  if (work.source == LoadSource::parts) {
    if (copied.ok()) part.load->progress.add_bytes(part.answer);
    erase_useless(work);
  }
  if (!is_view(work.source)) {
    --ring_parts_;
    return parts_.ring->give_back(part.slot);
  }
  --view_parts_;
  for (const ObjectView& view : part.answer.views) {
    if (view.id == ViewId{}) continue;
    parts_.client->release_view(view.id);
    ++views_released_;
    view_quota_full_ = false;
  }
  const uint64_t bytes = part.load->progress.result().bytes - before;
  parts_.context->counters().bytes_from_views.add(bytes);
  if (bytes == 0) return;
  // The parts in flight share the bus. The time at the gate is the engine's.
  parts_.context->add_view_rate(work.batch->keys[work.objects[0]], part.tier(),
                                bytes * (view_parts_ + 1),
                                clock_.now() - std::max(part.began, part.load->opened));
}

/// Decides what has come of one object of a part.
void BlockLoader::settle(const Part& part, size_t index, const Status& copied) {
  LoadProgress& progress = part.load->progress;
  const LoadPart& work = part.work;
  const uint32_t object = work.objects[index];
  const StatusCode code = part.answer.key_codes[index];
  const bool viewed = is_view(work.source);
  if (!copied.ok()) return progress.failed(work, object, copied);
  if (code == StatusCode::kOk) {
    // Only now, after the device has read the view, does its validity mean anything.
    if (viewed && !parts_.client->view_valid(part.answer.views[index].id)) {
      return progress.retry(work, object, LoadSource::ring);
    }
    return work.source == LoadSource::parts ? progress.decoded(work)
                                            : progress.arrived(work, part.tier());
  }
  if (!viewed || code == StatusCode::kNotFound || code == StatusCode::kDeadlineExceeded) {
    const Status& said = part.answer.status;
    return progress.failed(work, object, said.code() == code ? said : Status(code));
  }
  const bool again = work.source == LoadSource::hbm_view ||
                     (part.waits_for_quota && code == StatusCode::kResourceExhausted);
  progress.retry(work, object, again ? LoadSource::dram_view : LoadSource::ring);
}
}  // namespace terrace
