#include "client/planned_load.h"

#include <algorithm>
#include <utility>

#include "client/ops/op_observer.h"
#include "client/planned/schedule_driver.h"

namespace terrace {
namespace {

using std::chrono::milliseconds;
using std::chrono::nanoseconds;

/// How often the schedule is asked while the engine waits.
constexpr milliseconds kAskAgain{2};

nanoseconds as_time(double time) {
  return nanoseconds(static_cast<int64_t>(std::min(time, 1e9) * 1e9));
}

/// Of one token and layer; 0: the request has no inputs.
uint32_t input_bytes_per_token(const PlannedLoadRequest& request) {
  if (request.input_pool.empty() || request.keys.empty()) return 0;
  const uint64_t blocks = request.block_ids.size() / request.keys.size();
  return static_cast<uint32_t>(request.input_pool[0].block_bytes * blocks / request.chunk_tokens);
}
}  // namespace

class PlannedLoad::Impl final : public ScheduleDriver {
 public:
  Impl(Client* client, const PlannedLoadRequest& request, uint64_t chunk_bytes,
       const ChosenPlan& chosen);
  ~Impl() { stop(); }

  PrefillStep next();
  bool wait_layer(uint32_t layer);
  uint32_t wait_inputs(uint32_t layer);
  PlannedLoadReport finish();

 private:
  StatusOr<OpId> submit(Fetch* fetch) override;
  std::optional<std::vector<bool>> loaded_by(const Fetch& fetch, const Completion& done) override;
  double share(const Fetch& fetch) const override {
    return static_cast<double>(client_->layers_ready(fetch.op)) / layers_;
  }
  bool wait_for(const Fetch& fetch, uint32_t layer);

  const NamespaceId ns_;
  const std::vector<ChunkKey> keys_;
  const std::vector<PoolSegment> pool_;
  const std::vector<uint32_t> block_ids_;
  const uint64_t chunk_bytes_;
  const uint64_t prompt_tokens_;
  const bool by_layer_;
  FetchOptions options_;
  const std::vector<ChunkKey> input_keys_;
  const std::vector<PoolSegment> input_pool_;
  FetchOptions input_options_;
  uint32_t planned_inputs_;    // chunks; 0 after the load of their inputs has started
  uint32_t from_inputs_ = 0;   // the engine gets K and V of so many chunks from their inputs
  uint32_t input_layers_ = 0;  // wait_inputs() has returned so many layers
  const uint32_t layers_;
  bool missing_ = false;  // a chunk failed since the last next()
};

PlannedLoad::Impl::Impl(Client* client, const PlannedLoadRequest& request, uint64_t chunk_bytes,
                        const ChosenPlan& chosen)
    : ScheduleDriver(client, request.clock, chosen),
      ns_(request.ns),
      keys_(request.keys.begin(), request.keys.end()),
      pool_(request.pool.begin(), request.pool.end()),
      block_ids_(request.block_ids.begin(), request.block_ids.end()),
      chunk_bytes_(chunk_bytes),
      prompt_tokens_(chosen.options.prompt_tokens),
      by_layer_(request.by_layer),
      input_keys_(request.inputs.keys.begin(), request.inputs.keys.end()),
      input_pool_(request.input_pool.begin(), request.input_pool.end()),
      planned_inputs_(chosen.options.from_inputs),
      layers_(chosen.options.layers) {
  options_.deadline = request.deadline;
  options_.lease = request.lease;
  options_.pool = pool_;
  input_options_ = options_;
  input_options_.lease = kNoLease;
  input_options_.pool = input_pool_;
  input_options_.layer_input_bytes = input_bytes_per_token(request);
}

StatusOr<OpId> PlannedLoad::Impl::submit(Fetch* fetch) {
  fetch->inputs = fetch->first == 0 && fetch->end == planned_inputs_;
  if (fetch->inputs) from_inputs_ = std::exchange(planned_inputs_, 0);
  const std::vector<ChunkKey>& keys = fetch->inputs ? input_keys_ : keys_;
  const size_t blocks = block_ids_.size() / keys_.size();
  std::vector<FetchItem> items;
  for (uint32_t i = fetch->first; i < fetch->end; ++i) {
    items.push_back({keys[i], {}, std::span(block_ids_).subspan(i * blocks, blocks)});
  }
  return client_->fetch(ns_, items, fetch->inputs ? input_options_ : options_);
}

std::optional<std::vector<bool>> PlannedLoad::Impl::loaded_by(const Fetch& fetch,
                                                              const Completion& done) {
  std::vector<bool> loaded(fetch.end - fetch.first);
  for (size_t i = 0; i < loaded.size(); ++i) loaded[i] = key_code(done, i) == StatusCode::kOk;
  auto complete = static_cast<uint32_t>(std::count(loaded.begin(), loaded.end(), true));
  // The engine computes K and V from all inputs or from none.
  const bool without_inputs = fetch.inputs && complete < loaded.size();
  if (without_inputs) {
    from_inputs_ = complete = 0;
    loaded.assign(loaded.size(), false);
  }
  report_.bytes_vain += done.bytes - std::min(done.bytes, complete * chunk_bytes_);
  if (without_inputs && !fetch.given_up) return std::nullopt;  // goes on with their KV
  report_.from_inputs += fetch.inputs ? complete : 0;
  missing_ = missing_ || complete < loaded.size();
  return loaded;
}

PrefillStep PlannedLoad::Impl::next() {
  missing_ = false;
  schedule_.computed(clock_.now());
  look();
  while (true) {
    const LoadAction action = schedule_.next(clock_.now());
    if (carry_out(action)) continue;
    if (action.kind == LoadAction::Kind::compute)
      return {PrefillStep::Kind::compute, action.first, action.end};
    if (action.kind == LoadAction::Kind::rest && (by_layer_ || fetches_.empty())) {
      missing_ = false;
      return {PrefillStep::Kind::rest, action.first, 0};
    }
    wait_for(fetches_.front(), layers_);
  }
}

/// Waits a moment for a layer, or for the end of the fetch if there are fewer layers. True: it is
/// ready. Gives up what takes too long.
bool PlannedLoad::Impl::wait_for(const Fetch& fetch, uint32_t layer) {
  const Nanos began = clock_.now();
  if (layer < layers_ && client_->wait_layer(fetch.op, layer, kAskAgain).ok()) return true;
  // A lost chunk is reported at once, but the others of the fetch may still arrive.
  if (clock_.now() - began < kAskAgain) await(fetch, kAskAgain);
  look();
  const Nanos now = clock_.now();
  carry_out(schedule_.overdue(now - began, now));
  return false;
}

bool PlannedLoad::Impl::wait_layer(uint32_t layer) {
  look();
  carry_out(schedule_.before_layer(clock_.now()));
  for (auto fetch = fetches_.begin(); !missing_ && fetch != fetches_.end();) {
    fetch = wait_for(*fetch, layer) ? std::next(fetch) : fetches_.begin();
  }
  return !missing_;
}

uint32_t PlannedLoad::Impl::wait_inputs(uint32_t layer) {
  if (layer < input_layers_) return 0;
  const auto loading = [this] {
    return std::find_if(fetches_.begin(), fetches_.end(), [](const Fetch& f) { return f.inputs; });
  };
  auto fetch = loading();
  while (fetch != fetches_.end() && !wait_for(*fetch, layer)) fetch = loading();
  input_layers_ = layer + 1;
  return from_inputs_;
}

PlannedLoadReport PlannedLoad::Impl::finish() {
  if (std::exchange(finished_, true)) return report_;
  look();
  report_.elapsed = clock_.now() - began_;
  stop();
  const double compute_all = schedule_.compute_all_seconds();
  if (compute_all > 0) {
    report_.compute_all = as_time(compute_all);
    report_.saved = report_.compute_all - report_.elapsed;
  }
  if (report_.loaded == 0 && report_.given_up == 0) {
    client_->report_compute(prompt_tokens_, report_.elapsed);
  } else {
    report_speed();
  }
  client_->count_plan(report_);
  return report_;
}

StatusOr<std::unique_ptr<PlannedLoad>> PlannedLoad::start(Client* client,
                                                          const PlannedLoadRequest& request) {
  TERRACE_ASSIGN_OR_RETURN(const ChosenPlan chosen, choose_plan(client, request));
  const auto stored = std::find_if(request.found.begin(), request.found.end(),
                                   [](const KeyInfo& info) { return info.bytes > 0; });
  const uint64_t chunk_bytes = stored == request.found.end() ? 0 : stored->bytes;
  return std::unique_ptr<PlannedLoad>(
      new PlannedLoad(std::make_unique<Impl>(client, request, chunk_bytes, chosen)));
}

PlannedLoad::PlannedLoad(std::unique_ptr<Impl> impl) : impl_(std::move(impl)) {}
PlannedLoad::~PlannedLoad() = default;
PrefillStep PlannedLoad::next() {
  return impl_->next();
}
bool PlannedLoad::wait_layer(uint32_t layer) {
  return impl_->wait_layer(layer);
}
uint32_t PlannedLoad::wait_inputs(uint32_t layer) {
  return impl_->wait_inputs(layer);
}
void PlannedLoad::cancel() {
  impl_->stop();
}
PlannedLoadReport PlannedLoad::finish() {
  return impl_->finish();
}
}  // namespace terrace
