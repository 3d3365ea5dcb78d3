#include "client/core/client_core.h"

#include <unistd.h>

#include <algorithm>

#include "base/limits.h"
#include "base/system/cpu.h"
#include "base/system/thread_name.h"
#include "client/memory/memory_registration.h"
#include "client/plan/saved_rates.h"

namespace terrace {
namespace {

constexpr Nanos kWakeRetry = milliseconds(1);
constexpr int kFinalTurnsMax = 64;
constexpr Nanos kSavePeriod = std::chrono::minutes(5);

class CloseOp final : public Op {
 public:
  explicit CloseOp(std::promise<void>* closed) : closed_(closed) {}
  void done(Status) override {
    closed_->set_value();
    delete this;  // the transport's last operation has no other owner
  }

 private:
  std::promise<void>* const closed_;
};

Status closed_status() {
  return error(StatusCode::kFailedPrecondition, "client is closed");
}
}  // namespace

void Client::Core::pause_caller(Nanos time) {
  std::mutex mutex;
  std::condition_variable never;
  std::unique_lock lock(mutex);
  never.wait_for(lock, time);
}

Client::Core::Core(const ClientConfig& config,
                   std::vector<std::unique_ptr<ControlChannel>> controls)
    : config_(config),
      pid_(::getpid()),
      nodes_(config_, std::move(controls)),
      completions_(config.operations_max),
      measurements_(config.endpoints.size()) {}

Client::Core::~Core() {
  pool_.reset();
  if (!thread_.joinable()) return;
  loop_->stop();
  released_.set_value();
  thread_.join();
}

bool Client::Core::in_this_process() const {
  return ::getpid() == pid_;
}

void Client::Core::run(std::promise<Status>* started) {
  name_this_thread("terrace-loop");
  Loop::Options options;
  options.poll_for = config_.poll_for;
  StatusOr<std::vector<uint32_t>> cpus = parse_cpu_list(config_.cpus);
  if (!cpus.ok()) return started->set_value(cpus.status());
  options.cpus = *std::move(cpus);
  options.mailbox_tasks_max = 1024 + 4 * config_.operations_max;
  StatusOr<std::unique_ptr<Loop>> loop = Loop::create(options, &clock_);
  if (!loop.ok()) return started->set_value(loop.status());
  loop_ = loop->get();
  options.poll_for = Nanos(0);
  options.mailbox_tasks_max = Loop::Options().mailbox_tasks_max;
  const auto connections =
      static_cast<uint32_t>(config_.endpoints.size()) * config_.data_connections;
  const auto io_threads = IoThreads::start_for(config_.io_threads, connections, options, &clock_);
  if (!io_threads.ok()) return started->set_value(io_threads.status());
  {
    std::shared_ptr<SlabOpener> slabs = config_.accelerator;
    if (slabs == nullptr) slabs = config_.device;
    Operations operations({loop_, &completions_, &namespaces_, &counters_, &views_, &measurements_,
                           slabs, io_threads->get()});
    ClientTransports transports(loop_, &operations, config_, io_threads->get());
    operations.bind(&transports);
    RoutingContext routing{&operations, &nodes_, &places_, config_.node_patience, nullptr};
    if (copier_ != nullptr) routing.copy = [this](CopyJob job) { copier_->add(std::move(job)); };
    RoutedOps routed(std::move(routing));
    nodes_.start({loop_, &transports, &namespaces_, &counters_, &operations});
    routed_ = &routed;
    operations_ = &operations;
    transports_ = &transports;
    Timer save([this, &save] { keep_rates(&save); });
    if (!config_.rates_file.empty()) loop_->arm(&save, loop_->now() + kSavePeriod);
    started->set_value(ok_status());
    loop_->run();
    loop_->disarm(&save);
    released_.get_future().wait();  // stop() may still be waking the loop
    // The client is closed, and only deferred tasks are left. They run now, because they may refer
    // to objects that the end of this scope destroys.
    for (int i = 0; i < kFinalTurnsMax && loop_->turn(Nanos(0)) > 0; ++i) {
    }
    nodes_.stop();
  }
}

void Client::Core::keep_rates(Timer* again) {
  // open() has saved them once. If it fails now, or the worker is busy, the older file remains.
  (void)nodes_.slots()[0]->worker->post([this] { (void)save_rates(); });
  loop_->arm(again, loop_->now() + kSavePeriod);
}

Status Client::Core::save_rates() const {
  if (config_.rates_file.empty()) return ok_status();
  return terrace::save_rates(config_.rates_file, nodes_.endpoints(), clock_.now(), measurements_);
}

Status Client::Core::open_pool(Client* client) {
  pool_context_ = std::make_unique<CorePoolContext>(CorePoolContext::Parts{
      &completions_, &namespaces_, &nodes_, &places_, &measurements_, &counters_,
      [this](const OpOptions& options) { return check_submit(options); }});
  TERRACE_ASSIGN_OR_RETURN(pool_, PoolTransfers::create(client, pool_context_.get(), config_));
  return ok_status();
}

StatusOr<PoolTransfers*> Client::Core::pool() const {
  TERRACE_RETURN_IF_ERROR(check_process());
  if (pool_ != nullptr) return pool_.get();
  return error(StatusCode::kFailedPrecondition,
               "the client has no device: name the one that holds the blocks in its config");
}

void Client::Core::close() {
  const std::lock_guard lock(close_mutex_);
  // First, because loads and saves of blocks need the loop to end their requests.
  if (pool_ != nullptr) pool_context_->close([this](OpId op) { pool_->cancel(op); });
  if (copier_ != nullptr) copier_->close();
  if (closed_.exchange(true)) return;
  // The sessions close first, so that they do not take the end of the workers for a failure of
  // their nodes.
  on_loop([this] { nodes_.close(); });
  nodes_.stop_workers();
  (void)save_rates();
  std::promise<void> closed;
  std::future<void> done = closed.get_future();
  post_with_retry([this, &closed] { close_on_loop(&closed); });
  done.wait();
}

void Client::Core::close_on_loop(std::promise<void>* closed) {
  routed_->close([this, closed] {
    operations_->close([this, closed] { transports_->all.close(new CloseOp(closed)); });
  });
}

void Client::Core::post_with_retry(Task task) {
  while (!loop_->post(task).ok()) pause_caller(kWakeRetry);
}

void Client::Core::on_loop(const std::function<void()>& work) {
  std::promise<void> worked;
  std::future<void> done = worked.get_future();
  post_with_retry([&work, &worked] {
    work();
    worked.set_value();
  });
  done.wait();
}

Status Client::Core::check_process() const {
  if (in_this_process()) return ok_status();
  return error(StatusCode::kFailedPrecondition, "this process (" + std::to_string(::getpid()) +
                                                    ") forked from the one that " +
                                                    "opened the client (" + std::to_string(pid_) +
                                                    "): fork before the first client opens");
}

Status Client::Core::check_usable() const {
  TERRACE_RETURN_IF_ERROR(check_process());
  if (closed_.load(std::memory_order_acquire)) return closed_status();
  return ok_status();
}

StatusOr<RegionId> Client::Core::register_memory(std::span<std::byte> memory) {
  TERRACE_RETURN_IF_ERROR(check_usable());
  if (memory.empty()) return error(StatusCode::kInvalidArgument, "a region of 0 bytes");
  if (regions_.size() >= kRegionsPerSessionMax) {
    return error(StatusCode::kResourceExhausted,
                 "regions of one client: at most " + std::to_string(kRegionsPerSessionMax));
  }
  auto registering = std::make_shared<MemoryRegistration>(memory);
  TERRACE_RETURN_IF_ERROR(loop_->post(
      [this, registering] { registering->start(registering, &transports_->all, &regions_); }));
  // Engines choose a short open_timeout so that they start without a node. Pinning needs no node.
  const Nanos pinning = std::chrono::seconds(30 + (memory.size() >> 30));
  return registering->wait(std::max<Nanos>(config_.open_timeout, pinning));
}

Status Client::Core::unregister_memory(RegionId region) {
  TERRACE_RETURN_IF_ERROR(check_usable());
  TERRACE_RETURN_IF_ERROR(regions_.begin_remove(region));
  const auto removed = std::make_shared<std::promise<Status>>();
  std::future<Status> answer = removed->get_future();
  Status posted = loop_->post([this, region, removed] {
    const Status status = transports_->all.unregister_region(region);
    status.ok() ? regions_.remove(region) : regions_.keep(region);
    removed->set_value(status);
  });
  if (!posted.ok()) {
    regions_.keep(region);
    return posted;
  }
  if (answer.wait_for(config_.open_timeout) != std::future_status::ready) {
    return error(StatusCode::kUnavailable, "the client's loop did not answer in time");
  }
  return answer.get();
}

StatusOr<std::vector<ChunkKey>> Client::Core::prefix_keys(NamespaceId ns,
                                                          std::span<const uint32_t> tokens,
                                                          uint32_t shard,
                                                          std::string_view extra) const {
  TERRACE_ASSIGN_OR_RETURN(const Info info, namespaces_.find(ns));
  if (info->shape->raw()) {
    return error(StatusCode::kInvalidArgument,
                 "namespace \"" + info->name + "\" holds raw objects: it has no prefix keys");
  }
  KeyParts parts;
  parts.fingerprint = info->digest;
  parts.salt = config_.tenant;
  parts.kind = KeyKind::prefix;
  parts.shard = shard;
  parts.tokens_per_chunk = info->tokens_per_chunk;
  parts.tokens = tokens;
  parts.extra = extra;
  return chain_keys(parts);
}

StatusOr<std::vector<ChunkKey>> Client::Core::layer_input_keys(NamespaceId ns,
                                                               std::span<const ChunkKey> keys,
                                                               uint32_t token_bytes) const {
  TERRACE_ASSIGN_OR_RETURN(const Info chunks, namespaces_.find(ns));
  if (token_bytes == 0) {
    return error(StatusCode::kInvalidArgument, "layer inputs of 0 bytes per token");
  }
  TERRACE_RETURN_IF_ERROR(for_layer_inputs(chunks, token_bytes).status());
  std::vector<ChunkKey> inputs;
  for (const ChunkKey& key : keys) inputs.push_back(layer_input_key(key, token_bytes));
  return inputs;
}

StatusOr<uint32_t> Client::Core::tokens_per_chunk(NamespaceId ns) const {
  TERRACE_ASSIGN_OR_RETURN(const Info info, namespaces_.find(ns));
  return info->tokens_per_chunk;
}

StatusOr<ChunkKey> Client::Core::raw_key(NamespaceId ns, std::string_view key) const {
  TERRACE_ASSIGN_OR_RETURN(const Info info, namespaces_.find(ns));
  if (key.size() > kRawKeyBytesMax) {
    return error(StatusCode::kInvalidArgument, "raw key of " + std::to_string(key.size()) +
                                                   " bytes; at most " +
                                                   std::to_string(kRawKeyBytesMax));
  }
  KeyParts parts;
  parts.fingerprint = info->digest;
  parts.salt = config_.tenant;
  parts.kind = KeyKind::raw;
  parts.extra = key;
  return key_of(parts);
}

Status Client::Core::source_ready(OpId put, uint32_t item, uint32_t first, uint32_t count) {
  TERRACE_RETURN_IF_ERROR(check_usable());
  TERRACE_RETURN_IF_ERROR(completions_.check_source(put, item, first, count));
  return loop_->post([this, put, item, first, count] {
    if (RoutedOp* const routed = routed_->find(put))
      return routed->source_ready(item, first, count);
    operations_->source_ready(put, item, first, count);
  });
}

void Client::Core::cancel(OpId op) {
  if (!check_usable().ok()) return;
  if (pool_ != nullptr) pool_->cancel(op);
  const Status posted = loop_->post([this, op] {
    const Status why = error(StatusCode::kCancelled, "cancelled by the caller");
    if (RoutedOp* const routed = routed_->find(op)) return routed->cancel(why);
    operations_->end(op, why);
  });
  if (!posted.ok()) return;  // the loop is overloaded: the deadline ends the operation
}

void Client::Core::release(LeaseId lease) {
  if (lease == kNoLease || !check_usable().ok()) return;
  const Status posted = loop_->post([this, lease] { operations_->grants().release(lease); });
  if (!posted.ok()) return;  // the loop is overloaded: the lease expires
}

void Client::Core::release_right(const ComputeRight& right) {
  if (!right || !check_usable().ok()) return;
  // If refused, the right expires.
  (void)loop_->post([this, right] { operations_->grants().release_right(right); });
}

void Client::Core::touch(NamespaceId ns, std::span<const ChunkKey> keys) {
  if (keys.empty() || !check_usable().ok()) return;
  const auto some = keys.first(std::min<size_t>(keys.size(), kKeysPerRequestMax));
  // If the loop is overloaded, the order of eviction stays as it was.
  (void)loop_->post([this, ns, used = std::vector(some.begin(), some.end())] {
    const StatusOr<uint32_t> tokens = tokens_per_chunk(ns);
    if (tokens.ok()) routed_->touch(ns, used, *tokens > 0);
  });
}

void Client::Core::add_hints(NamespaceId ns, std::span<const ChunkKey> keys, NodeId holder) {
  if (keys.empty() || !check_usable().ok()) return;
  const auto some = keys.first(std::min<size_t>(keys.size(), kKeysPerRequestMax));
  post_with_retry([this, ns, holder, held = std::vector(some.begin(), some.end())] {
    send_holder_hints(operations_, nodes_.list(), ns, held, holder);
  });
}

void Client::Core::report_output(NamespaceId ns, const ChunkKey& last, uint32_t tokens) {
  if (!check_usable().ok()) return;
  // If the loop is overloaded, the hint is lost.
  (void)loop_->post([this, ns, last, tokens] { routed_->report_output(ns, last, tokens); });
}

void Client::Core::release_view(ViewId view) {
  if (!in_this_process()) return;
  // When a client closes, its nodes release all of its views. Then only the mapping is released
  // here.
  const std::shared_ptr<const Views::Held> held = views_.release(view);
  if (held == nullptr || closed_.load(std::memory_order_acquire)) return;
  post_with_retry([this, held] { operations_->grants().release_view(*held); });
}
}  // namespace terrace
