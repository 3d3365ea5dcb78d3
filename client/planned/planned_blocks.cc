#include "client/planned_blocks.h"

#include <algorithm>
#include <deque>
#include <optional>
#include <utility>

#include "client/ops/op_observer.h"
#include "client/planned/schedule_driver.h"
#include "client/pool/run_batches.h"
#include "client/submit/submitter.h"

namespace terrace {
namespace {

/// A step projects so many more chunks than it would compute, because that is faster.
constexpr uint32_t kProjectedPerComputed = 4;

/// The copy of a batch, of which some chunks are loaded at a time.
class ChunkSource {
 public:
  ChunkSource(const BlockBatch& batch, uint32_t run_chunks)
      : pool_(batch.pool.begin(), batch.pool.end()),
        keys_(batch.keys.begin(), batch.keys.end()),
        block_ids_(batch.block_ids.begin(), batch.block_ids.end()),
        runs_(batch.runs.begin(), batch.runs.end()),
        run_chunks_(run_chunks),
        whole_{.ns = batch.ns,
               .pool = pool_,
               .keys = keys_,
               .block_ids = block_ids_,
               .place = batch.place,
               .form = batch.form,
               .exact_first = batch.exact_first,
               .exact_last = batch.exact_last} {}

  /// Adds batches of these chunks, which ascend. They are valid until the next call.
  void select(std::span<const uint32_t> chunks, std::vector<BlockBatch>* batches) {
    selected_runs_.clear();
    for (auto next = chunks.begin(); next != chunks.end();) {
      const uint32_t first = *next;
      uint32_t end = first;
      for (; next != chunks.end() && *next == end; ++next) ++end;
      std::vector<ChunkRun>& runs = selected_runs_.emplace_back();
      for (const ChunkRun& run : runs_) {
        if (run.first < end && run.first + run_chunks_ > first)
          runs.push_back({run.key, run.first - first});
      }
      batches->emplace_back(part_of(whole_, first, end)).runs = runs;
    }
  }

 private:
  const std::vector<DeviceSegment> pool_;
  const std::vector<ChunkKey> keys_;
  const std::vector<uint32_t> block_ids_;
  const std::vector<ChunkRun> runs_;
  const uint32_t run_chunks_;
  const BlockBatch whole_;  // points into the lists, so a source must not move
  std::deque<std::vector<ChunkRun>> selected_runs_;
};

/// 1: the batch has no runs.
uint32_t run_chunks_of(Client* client, const BlockBatch& batch) {
  const auto runs = Submitter::of(client)->namespaces().runs_of(batch.ns).info;
  return runs == nullptr || batch.runs.empty() ? 1 : runs->run_chunks;
}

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
  TERRACE_ASSIGN_OR_RETURN(ChosenBlockPlan chosen, choose_block_plan(client, request, tokens));
  const bool as_inputs =
      chosen.inputs_pay &&
      std::ranges::count(request.inputs_found, StatusCode::kOk, &KeyInfo::code) > 0;
  chosen.options.run_chunks = run_chunks_of(client, as_inputs ? request.inputs : request.blocks);
  return chosen;
}
}  // namespace

class PlannedBlockLoad::Impl final : public ScheduleDriver {
 public:
  Impl(Client* client, const PlannedBlocksRequest& request, const ChosenBlockPlan& chosen);
  ~Impl() { stop(); }

  BlockStep poll();
  bool inputs_pay() const { return inputs_pay_; }
  PlannedLoadReport finish();

 private:
  StatusOr<OpId> submit(Fetch* fetch) override;
  std::optional<std::vector<bool>> loaded_by(const Fetch& fetch, const Completion& done) override;
  double share(const Fetch& fetch) const override { return fetch.meter.share(); }
  std::vector<uint32_t> chunks_of(const Fetch& fetch, bool as_inputs) const;
  std::optional<BlockStep> next_projection();

  std::deque<ChunkSource> groups_;
  ChunkSource inputs_;
  std::vector<bool> as_inputs_;  // by chunk
  const bool inputs_pay_;
  const uint32_t step_chunks_;
  BlockOptions options_;
  std::vector<uint32_t> unprojected_;  // chunks whose layer inputs have arrived
  bool computing_ = false;             // the last step was `compute`
  std::optional<Nanos> waits_since_;
};

PlannedBlockLoad::Impl::Impl(Client* client, const PlannedBlocksRequest& request,
                             const ChosenBlockPlan& chosen)
    : ScheduleDriver(client, request.clock, chosen),
      inputs_(request.inputs, run_chunks_of(client, request.inputs)),
      as_inputs_(request.found.size()),
      inputs_pay_(chosen.inputs_pay),
      step_chunks_(chosen.options.step_chunks),
      options_{.deadline = request.deadline, .after = request.after} {
  groups_.emplace_back(request.blocks, run_chunks_of(client, request.blocks));
  for (const BlockBatch& group : request.other_groups)
    groups_.emplace_back(group, run_chunks_of(client, group));
  for (size_t i = 0; i < request.inputs_found.size(); ++i) {
    as_inputs_[i] = inputs_pay_ && request.inputs_found[i].code == StatusCode::kOk;
  }
}

std::vector<uint32_t> PlannedBlockLoad::Impl::chunks_of(const Fetch& fetch, bool as_inputs) const {
  std::vector<uint32_t> chunks;
  for (uint32_t chunk = fetch.first; chunk < fetch.end; ++chunk) {
    if (as_inputs_[chunk] == as_inputs) chunks.push_back(chunk);
  }
  return chunks;
}

StatusOr<OpId> PlannedBlockLoad::Impl::submit(Fetch* fetch) {
  std::vector<BlockBatch> batches;
  inputs_.select(chunks_of(*fetch, true), &batches);
  for (ChunkSource& group : groups_) group.select(chunks_of(*fetch, false), &batches);
  options_.meter = &fetch->meter;
  return client_->load_blocks(batches, options_);
}

std::optional<std::vector<bool>> PlannedBlockLoad::Impl::loaded_by(const Fetch& fetch,
                                                                   const Completion& done) {
  std::vector<bool> loaded(fetch.end - fetch.first, true);
  size_t key = 0;
  for (size_t batch = 0; batch <= groups_.size(); ++batch) {  // as in submit()
    for (const uint32_t chunk : chunks_of(fetch, batch == 0)) {
      if (key_code(done, key++) != StatusCode::kOk) {
        loaded[chunk - fetch.first] = false;
      } else if (batch == 0) {
        ++report_.from_inputs;
        unprojected_.push_back(chunk);
      }
    }
  }
  return loaded;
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
    if (carry_out(action)) continue;
    // Before anything that attends to these chunks.
    if (const std::optional<BlockStep> projection = next_projection()) return *projection;
    if (waits) {
      waits_since_ = now;
      return {BlockStep::Kind::wait, schedule_.ready_chunks(), schedule_.ready_chunks()};
    }
    computing_ = action.kind == LoadAction::Kind::compute;
    return {computing_ ? BlockStep::Kind::compute : BlockStep::Kind::done, action.first,
            action.end};
  }
}

PlannedLoadReport PlannedBlockLoad::Impl::finish() {
  if (std::exchange(finished_, true)) return report_;
  stop();
  report_.elapsed = clock_.now() - began_;
  report_speed();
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
  for (const BlockBatch& group : request.other_groups) {
    TERRACE_RETURN_IF_ERROR(check_batch("another group", group, chunks, chunks));
  }
  if (!request.inputs_found.empty()) {
    TERRACE_RETURN_IF_ERROR(
        check_batch("layer inputs", request.inputs, request.inputs_found.size(), chunks));
  }
  TERRACE_ASSIGN_OR_RETURN(const ChosenBlockPlan chosen, plan_for(client, request));
  return std::unique_ptr<PlannedBlockLoad>(
      new PlannedBlockLoad(std::make_unique<Impl>(client, request, chosen)));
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
