#include "client/submit/client_loop.h"

#include <unistd.h>

#include "base/system/cpu.h"
#include "base/system/prng.h"
#include "base/system/thread_name.h"
#include "client/plan/saved_rates.h"
#include "client/transport_config.h"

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

void pause_caller(Nanos time) {
  std::mutex mutex;
  std::condition_variable never;
  std::unique_lock lock(mutex);
  never.wait_for(lock, time);
}

ClientLoop::ClientLoop(ClientTables* tables) : tables_(*tables), pid_(::getpid()) {}

void ClientLoop::join() {
  if (!thread_.joinable()) return;
  loop_->stop();
  released_.set_value();
  thread_.join();
}

bool ClientLoop::in_this_process() const {
  return ::getpid() == pid_;
}

Status ClientLoop::open(std::function<void(CopyJob)> copy) {
  std::promise<Status> started;
  std::future<Status> running = started.get_future();
  if (tables_.completions.event_fd() < 0) {
    return error(StatusCode::kResourceExhausted,
                 "no file descriptor is free for the client: raise the limit (ulimit -n)");
  }
  // The rates of a cluster's members can be taken over only when these are known.
  const auto resume = [this, saved = read_rates(tables_.config.rates_file)] {
    resume_rates(saved, tables_.nodes.endpoints(), tables_.clock.now(), unix_seconds(),
                 &tables_.measurements);
  };
  resume();
  TERRACE_RETURN_IF_ERROR(save_rates());  // so that a wrong path is known at once
  thread_ = std::thread([this, &copy, &started] { run(std::move(copy), &started); });
  if (Status status = running.get(); !status.ok()) {
    thread_.join();
    return status;
  }
  closed_ = false;
  Status answer = tables_.nodes.wait_for_first_answers();
  const bool may_serve_later =
      is_absent(answer.code()) || answer.code() == StatusCode::kResourceExhausted;
  if (!answer.ok() && !(tables_.config.open_without_node && may_serve_later)) return answer;
  // Operations must not wait for nodes that have not answered.
  on_loop([&] { tables_.nodes.end_opening(!answer.ok() || !tables_.nodes.only_slot()); });
  resume();
  return ok_status();
}

void ClientLoop::run(std::function<void(CopyJob)> copy, std::promise<Status>* started) {
  name_this_thread("terrace-loop");
  Loop::Options options;
  options.poll_for = tables_.config.poll_for;
  StatusOr<std::vector<uint32_t>> cpus = parse_cpu_list(tables_.config.cpus);
  if (!cpus.ok()) return started->set_value(cpus.status());
  options.cpus = *std::move(cpus);
  options.mailbox_tasks_max = 1024 + 4 * tables_.config.operations_max;
  StatusOr<std::unique_ptr<Loop>> loop = Loop::create(options, &tables_.clock);
  if (!loop.ok()) return started->set_value(loop.status());
  loop_ = loop->get();
  options.poll_for = Nanos(0);
  options.mailbox_tasks_max = Loop::Options().mailbox_tasks_max;
  const auto io_threads =
      IoThreads::start(client_io_threads_for(tables_.config.io_threads, count_cpus(options.cpus)),
                       options, &tables_.clock);
  if (!io_threads.ok()) return started->set_value(io_threads.status());
  StatusOr<TransportOptions> transport_options = transport_options_for(tables_.config);
  if (!transport_options.ok()) return started->set_value(transport_options.status());
  transport_options->use(io_threads->get());
  transport_options->rdma.metrics = &tables_.counters.rdma;
  ChecksumThread checksum_thread(tables_.config.io_threads == 0);
  {
    std::shared_ptr<SlabOpener> slabs = tables_.config.accelerator;
    if (slabs == nullptr) slabs = tables_.config.device;
    Operations operations({loop_, &tables_.completions, &tables_.namespaces, &tables_.counters,
                           &tables_.views, &tables_.measurements, slabs, io_threads->get(),
                           &checksum_thread});
    ClientTransports transports(loop_, &operations, tables_.config.data_path, *transport_options);
    operations.bind(&transports);
    uint64_t client_number = 0;
    secure_random(std::as_writable_bytes(std::span(&client_number, 1)));
    EarlierTurns turns;
    RoutedOps routed({&operations, &tables_.nodes, &tables_.places, &turns, &tables_.measurements,
                      tables_.config.node_patience, std::move(copy), client_number});
    tables_.nodes.start({loop_, &transports, &tables_.namespaces, &tables_.counters, &operations});
    routed_ = &routed;
    operations_ = &operations;
    transports_ = &transports;
    Timer save([this, &save] { keep_rates(&save); });
    if (!tables_.config.rates_file.empty()) loop_->arm(&save, loop_->now() + kSavePeriod);
    started->set_value(ok_status());
    loop_->run();
    loop_->disarm(&save);
    released_.get_future().wait();  // stop() may still be waking the loop
    // The client is closed, and only deferred tasks are left. They run now, because they may refer
    // to objects that the end of this scope destroys.
    for (int i = 0; i < kFinalTurnsMax && loop_->turn(Nanos(0)) > 0; ++i) {
    }
    tables_.nodes.stop();
  }
}

void ClientLoop::keep_rates(Timer* again) {
  // open() has saved them once. If it fails now, or the worker is busy, the older file remains.
  (void)tables_.nodes.slots()[0]->worker->post([this] { (void)save_rates(); });
  loop_->arm(again, loop_->now() + kSavePeriod);
}

Status ClientLoop::save_rates() const {
  if (tables_.config.rates_file.empty()) return ok_status();
  return terrace::save_rates(tables_.config.rates_file, tables_.nodes.endpoints(),
                             tables_.clock.now(), tables_.measurements);
}

void ClientLoop::close() {
  if (closed_.exchange(true)) return;
  // The sessions close first, so that they do not take the end of the workers for a failure of
  // their nodes.
  on_loop([this] { tables_.nodes.close(); });
  tables_.nodes.stop_workers();
  (void)save_rates();
  std::promise<void> closed;
  std::future<void> done = closed.get_future();
  post_with_retry([this, &closed] { close_on_loop(&closed); });
  done.wait();
  bool unregistered = false;
  on_loop([&] { unregistered = unregister_regions(); });
  if (unregistered) tables_.device_rings.clear();
}

/// A card's registration and the save ring's file would keep pages that the process has unmapped.
/// False: a card still has some region.
bool ClientLoop::unregister_regions() {
  transports_->shared.set({}, {}, Fd());
  bool all = true;
  for (const RegionId region : tables_.regions.ids())
    all &= transports_->all.unregister_region(region).code() != StatusCode::kFailedPrecondition;
  return all;
}

void ClientLoop::close_on_loop(std::promise<void>* closed) {
  routed_->close([this, closed] {
    operations_->close([this, closed] { transports_->all.close(new CloseOp(closed)); });
  });
}

void ClientLoop::post_with_retry(Task task) {
  while (!loop_->post(task).ok()) pause_caller(kWakeRetry);
}

void ClientLoop::on_loop(const std::function<void()>& work) {
  std::promise<void> worked;
  std::future<void> done = worked.get_future();
  post_with_retry([&work, &worked] {
    work();
    worked.set_value();
  });
  done.wait();
}

Status ClientLoop::check_process() const {
  if (in_this_process()) return ok_status();
  return error(StatusCode::kFailedPrecondition, "this process (" + std::to_string(::getpid()) +
                                                    ") forked from the one that " +
                                                    "opened the client (" + std::to_string(pid_) +
                                                    "): fork before the first client opens");
}

Status ClientLoop::check_usable() const {
  TERRACE_RETURN_IF_ERROR(check_process());
  if (closed_.load(std::memory_order_acquire)) return closed_status();
  return ok_status();
}

}  // namespace terrace
