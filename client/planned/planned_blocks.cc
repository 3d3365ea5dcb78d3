// PlannedBlockLoad: carries out with Client::load_blocks() what the schedule decides.
#include "client/planned_blocks.h"

#include <algorithm>
#include <map>
#include <optional>
#include <utility>

#include "base/clock.h"
#include "client/planned/cancel_fetch.h"
#include "client/planned/choose_plan.h"
#include "client/pool/load_meter.h"

namespace terrace {
namespace {

/// A step projects so many more chunks than it would compute, because that is faster.
constexpr uint32_t kProjectedPerComputed = 4;

/// The copy of a batch, of which single chunks are loaded.
class ChunkSource {
 public:
  explicit ChunkSource(const BlockBatch& batch)
      : ns_(batch.ns),
        place_(batch.place),
        form_(batch.form),
        exact_first_(batch.exact_first),
        exact_last_(batch.exact_last),
        pool_(batch.pool.begin(), batch.pool.end()),
        keys_(batch.keys.begin(), batch.keys.end()),
        block_ids_(batch.block_ids.begin(), batch.block_ids.end()) {}

  /// Adds a batch of these chunks, if there are any. It is valid until the next call.
  void select(std::span<const uint32_t> chunks, std::vector<BlockBatch>* batches) {
    if (chunks.empty()) return;
    const size_t blocks = block_ids_.size() / keys_.size();
    selected_keys_.clear();
    selected_ids_.clear();
    for (const uint32_t chunk : chunks) {
      selected_keys_.push_back(keys_[chunk]);
      const auto ids = std::span(block_ids_).subspan(chunk * blocks, blocks);
      selected_ids_.insert(selected_ids_.end(), ids.begin(), ids.end());
    }
    batches->push_back({ns_, pool_, selected_keys_, selected_ids_});
    BlockBatch& batch = batches->back();
    batch.place = place_;
    batch.form = form_;
    for (const uint32_t chunk : chunks) {
      if (chunk < exact_first_) ++batch.exact_first;
      if (keys_.size() - chunk <= exact_last_) ++batch.exact_last;
    }
  }

 private:
  const NamespaceId ns_;
  const PromptPlace place_;
  const KvForm form_;
  const uint32_t exact_first_, exact_last_;
  const std::vector<DeviceSegment> pool_;
  const std::vector<ChunkKey> keys_;
  const std::vector<uint32_t> block_ids_;
  std::vector<ChunkKey> selected_keys_;
  std::vector<uint32_t> selected_ids_;
};

Status check_batch(const char* what, const BlockBatch& batch, size_t found, size_t chunks) {
  const size_t blocks = batch.block_ids.size();
  if (batch.keys.size() == chunks && found == chunks && blocks > 0 && blocks % chunks == 0) {
    return ok_status();
  }
  return error(StatusCode::kInvalidArgument,
               "planned load: " + std::to_string(batch.keys.size()) + " keys, " +
                   std::to_string(found) + " results of a lookup and " + std::to_string(blocks) +
                   " blocks of " + what + " for " + std::to_string(chunks) +
                   " chunks; each chunk needs a key, a result and equally many blocks");
}

StatusOr<ChosenBlockPlan> plan_for(Client* client, const PlannedBlocksRequest& request) {
  TERRACE_ASSIGN_OR_RETURN(const uint32_t tokens, client->tokens_per_chunk(request.blocks.ns));
  return choose_block_plan(client, request, tokens);
}
}  // namespace

class PlannedBlockLoad::Impl {
 public:
  Impl(Client* client, const PlannedBlocksRequest& request, ChosenBlockPlan chosen);
  ~Impl() { stop(); }

  BlockStep poll();
  bool inputs_pay() const { return inputs_pay_; }
  PlannedLoadReport finish();

 private:
  struct Fetch {
    OpId op{};
    uint32_t end = 0;
    Nanos began{0};
    std::vector<uint32_t> chunks{};  // in the order of the completion's codes: layer inputs first
    size_t inputs = 0;
    std::unique_ptr<LoadMeter> meter = std::make_unique<LoadMeter>();
  };
  void fetch(uint32_t first, uint32_t end);
  void look();
  void ended(uint32_t first, const StatusOr<Completion>& done);
  void give_up(uint32_t first) { ended(first, cancel_fetch(client_, fetches_.at(first).op)); }
  void stop();
  std::optional<BlockStep> next_projection();

  Client* const client_;
  const SystemClock system_clock_;
  const Clock& clock_;
  const Nanos began_;
  ChunkSource kv_;
  ChunkSource inputs_;
  std::vector<bool> as_inputs_;  // by chunk
  const bool inputs_pay_;
  const uint32_t chunk_tokens_;
  const uint32_t step_chunks_;
  BlockOptions options_;
  LoadSchedule schedule_;
  std::map<uint32_t, Fetch> fetches_;  // in flight, by their first chunk
  std::vector<uint32_t> unprojected_;  // chunks whose layer inputs have arrived
  bool computing_ = false;             // the last step was `compute`
  std::optional<Nanos> waits_since_;
  bool finished_ = false;
  PlannedLoadReport report_;
};

PlannedBlockLoad::Impl::Impl(Client* client, const PlannedBlocksRequest& request,
                             ChosenBlockPlan chosen)
    : client_(client),
      clock_(request.clock == nullptr ? system_clock_ : *request.clock),
      began_(clock_.now()),
      kv_(request.blocks),
      inputs_(request.inputs),
      as_inputs_(request.found.size()),
      inputs_pay_(chosen.inputs_pay),
      chunk_tokens_(chosen.options.chunk_tokens),
      step_chunks_(chosen.options.step_chunks),
      options_{.deadline = request.deadline, .after = request.after},
      schedule_(std::move(chosen.options), began_) {
  for (size_t i = 0; i < request.inputs_found.size(); ++i) {
    as_inputs_[i] = inputs_pay_ && request.inputs_found[i].code == StatusCode::kOk;
  }
  report_.plan = std::move(chosen.plan);
}

void PlannedBlockLoad::Impl::fetch(uint32_t first, uint32_t end) {
  Fetch& fetch = fetches_[first] = {.end = end, .began = clock_.now()};
  std::vector<uint32_t> as_kv;
  for (uint32_t chunk = first; chunk < end; ++chunk) {
    (as_inputs_[chunk] ? fetch.chunks : as_kv).push_back(chunk);
  }
  fetch.inputs = fetch.chunks.size();
  std::vector<BlockBatch> batches;
  inputs_.select(fetch.chunks, &batches);
  kv_.select(as_kv, &batches);
  fetch.chunks.insert(fetch.chunks.end(), as_kv.begin(), as_kv.end());
  options_.meter = fetch.meter.get();
  const StatusOr<OpId> op = client_->load_blocks(batches, options_);
  if (!op.ok()) return ended(first, op.status());
  fetch.op = *op;
}

void PlannedBlockLoad::Impl::look() {
  for (auto next = fetches_.begin(); next != fetches_.end();) {
    const auto& [first, fetch] = *next++;
    const StatusOr<Completion> done = client_->wait(fetch.op, milliseconds(0));
    if (done.ok() || done.status().code() != StatusCode::kDeadlineExceeded) ended(first, done);
  }
  // After the ends, because the link was busy only until each of them.
  for (const auto& [first, fetch] : fetches_) {
    schedule_.arrived(first, fetch.meter->share(), clock_.now());
  }
}

void PlannedBlockLoad::Impl::ended(uint32_t first, const StatusOr<Completion>& done) {
  const Fetch fetch = std::move(fetches_.extract(first).mapped());
  std::vector<bool> loaded(fetch.end - first, false);
  for (size_t i = 0; i < fetch.chunks.size(); ++i) {
    if (!done.ok() || done->key_codes[i] != StatusCode::kOk) {
      ++report_.given_up;
      continue;
    }
    loaded[fetch.chunks[i] - first] = true;
    ++report_.loaded;
    if (i >= fetch.inputs) continue;
    ++report_.from_inputs;
    unprojected_.push_back(fetch.chunks[i]);
  }
  const Status& status = done.ok() ? done->status : done.status();
  if (status.code() != StatusCode::kCancelled) report_.status.update(status);
  report_.bytes += done.ok() ? done->bytes : 0;
  schedule_.ended(first, loaded, done.ok() ? fetch.began + done->elapsed : Nanos(clock_.now()));
}

void PlannedBlockLoad::Impl::stop() {
  schedule_.cancel();
  while (!fetches_.empty()) give_up(fetches_.begin()->first);
}

std::optional<BlockStep> PlannedBlockLoad::Impl::next_projection() {
  if (unprojected_.empty()) return std::nullopt;
  std::sort(unprojected_.begin(), unprojected_.end());
  BlockStep step{BlockStep::Kind::project, unprojected_.back() + 1, unprojected_.back() + 1};
  while (!unprojected_.empty() && unprojected_.back() + 1 == step.first &&
         (step.end - step.first) / kProjectedPerComputed < step_chunks_) {
    unprojected_.pop_back();
    --step.first;
  }
  return step;
}

BlockStep PlannedBlockLoad::Impl::poll() {
  if (std::exchange(computing_, false)) schedule_.computed(clock_.now());
  look();
  std::optional<Nanos> waited_since = std::exchange(waits_since_, std::nullopt);
  while (true) {
    const Nanos now = clock_.now();
    LoadAction action = schedule_.next(now);
    const bool waits = action.kind == LoadAction::Kind::wait ||
                       (action.kind == LoadAction::Kind::rest && !fetches_.empty());
    if (waits && waited_since) {
      action = schedule_.overdue(now - *std::exchange(waited_since, std::nullopt), now);
    }
    if (action.kind == LoadAction::Kind::fetch) {
      fetch(action.first, action.end);
    } else if (action.kind == LoadAction::Kind::give_up) {
      give_up(action.first);
    } else if (const std::optional<BlockStep> projection = next_projection()) {
      return *projection;  // before anything that attends to these chunks
    } else if (waits) {
      waits_since_ = now;
      return {BlockStep::Kind::wait, schedule_.ready_chunks(), schedule_.ready_chunks()};
    } else {
      computing_ = action.kind == LoadAction::Kind::compute;
      return {computing_ ? BlockStep::Kind::compute : BlockStep::Kind::done, action.first,
              action.end};
    }
  }
}

PlannedLoadReport PlannedBlockLoad::Impl::finish() {
  if (std::exchange(finished_, true)) return report_;
  stop();
  report_.elapsed = clock_.now() - began_;
  client_->report_compute(
      uint64_t{schedule_.alone_chunks()} * chunk_tokens_,
      std::chrono::duration_cast<Nanos>(std::chrono::duration<double>(schedule_.alone_seconds())));
  client_->count_plan(report_);
  return report_;
}

StatusOr<BlockPlan> PlannedBlockLoad::plan(Client* client, const PlannedBlocksRequest& request) {
  TERRACE_ASSIGN_OR_RETURN(const ChosenBlockPlan chosen, plan_for(client, request));
  return chosen.expected;
}

StatusOr<std::unique_ptr<PlannedBlockLoad>> PlannedBlockLoad::start(
    Client* client, const PlannedBlocksRequest& request) {
  const size_t chunks = std::max<size_t>(request.blocks.keys.size(), 1);
  TERRACE_RETURN_IF_ERROR(check_batch("KV", request.blocks, request.found.size(), chunks));
  if (!request.inputs_found.empty()) {
    TERRACE_RETURN_IF_ERROR(
        check_batch("layer inputs", request.inputs, request.inputs_found.size(), chunks));
  }
  TERRACE_ASSIGN_OR_RETURN(ChosenBlockPlan chosen, plan_for(client, request));
  return std::unique_ptr<PlannedBlockLoad>(
      new PlannedBlockLoad(std::make_unique<Impl>(client, request, std::move(chosen))));
}

PlannedBlockLoad::PlannedBlockLoad(std::unique_ptr<Impl> impl) : impl_(std::move(impl)) {}
PlannedBlockLoad::~PlannedBlockLoad() = default;
BlockStep PlannedBlockLoad::poll() {
  return impl_->poll();
}
bool PlannedBlockLoad::inputs_pay() const {
  return impl_->inputs_pay();
}
PlannedLoadReport PlannedBlockLoad::finish() {
  return impl_->finish();
}
}  // namespace terrace
