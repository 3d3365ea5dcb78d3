#include "server/node/learning/controller_link.h"

#include <algorithm>
#include <future>
#include <utility>

#include "base/system/durable_file.h"
#include "base/system/log.h"
#include "base/system/thread_name.h"
#include "proto/controller.pb.h"
#include "server/controller/parameters/parameter_changes.h"
#include "server/controller/parameters/parameter_message.h"

namespace terrace {
namespace {
constexpr char kBeginningFile[] = "FLEET";
constexpr size_t kBeginningBytesMax = size_t{16} << 20;
constexpr Nanos kFirstExchangeAfter = seconds(1);
constexpr Nanos kStopCheckPeriod = milliseconds(100);

uint64_t seed_of_link() {
  uint64_t seed = 0;
  secure_random(std::as_writable_bytes(std::span(&seed, 1)));
  return seed;
}
}  // namespace

struct ControllerLink::Shared {
  explicit Shared(NodeLearner its_learner) : learner(std::move(its_learner)) {}
  const NodeLearner learner;
  bool ended = false;  // of the loop's thread
  std::mutex mutex;
  std::condition_variable woken;
  bool stopping = false;  // guarded by the mutex
};

ControllerLink::ControllerLink(Options options, std::unique_ptr<FleetController> controller,
                               NodeLearner learner, Loop* loop)
    : options_(std::move(options)),
      controller_(std::move(controller)),
      loop_(loop),
      shared_(std::make_shared<Shared>(std::move(learner))),
      random_(seed_of_link()),
      thread_([this] { run(); }) {}

ControllerLink::~ControllerLink() {
  shared_->ended = true;
  {
    const std::lock_guard lock(shared_->mutex);
    shared_->stopping = true;
  }
  shared_->woken.notify_all();
  controller_->stop();
  thread_.join();
}

bool ControllerLink::wait(Nanos time) {
  std::unique_lock lock(shared_->mutex);
  return !shared_->woken.wait_for(lock, time, [this] { return shared_->stopping; });
}

/// Runs `work` on the loop. Empty: the link stops.
template <class Work>
auto ControllerLink::on_loop(Work work)
    -> std::optional<std::invoke_result_t<Work, const NodeLearner&>> {
  using Value = std::invoke_result_t<Work, const NodeLearner&>;
  const auto promise = std::make_shared<std::promise<Value>>();
  std::future<Value> answer = promise->get_future();
  const auto task = [promise, shared = shared_, work = std::move(work)] {
    if (!shared->ended) promise->set_value(work(shared->learner));
  };
  while (!loop_->post(task).ok()) {  // the mailbox is full
    if (!wait(kStopCheckPeriod)) return std::nullopt;
  }
  while (answer.wait_for(Nanos(0)) != std::future_status::ready) {
    if (answer.wait_for(kStopCheckPeriod) == std::future_status::ready) break;
    if (!wait(Nanos(0))) return std::nullopt;
  }
  return answer.get();
}

/// Nodes that started together do not report together.
void ControllerLink::run() {
  name_this_thread("controller-link");
  load_beginning();
  Nanos pause = std::min(kFirstExchangeAfter, options_.period);
  while (wait(pause)) {
    if (const std::optional<Status> result = exchange()) note(*result);
    const double share = 0.9 + 0.2 * random_.unit();
    pause = Nanos(static_cast<int64_t>(static_cast<double>(options_.period.count()) * share));
  }
}

std::optional<Status> ControllerLink::exchange() {
  const auto learned = on_loop([](const NodeLearner& learner) { return learner.learned(); });
  if (!learned) return std::nullopt;
  const bool unused = std::exchange(unused_, !*learned);
  if (!*learned) {
    if (!unused && controller_->service() == nullptr) {
      log_info("event=controller_unused reason=\"the eviction policy does not learn\"");
    }
    return std::nullopt;
  }
  return exchange(**learned);
}

Status ControllerLink::exchange(const LearnedParameters& sent) {
  // After a crash the learner may have less than the version that the node used.
  const bool behind = !same_sizes(sent, beginning_.values) ||
                      experience_of(sent) < experience_of(beginning_.values);
  if (behind) beginning_ = {{}, fresh_parameters(), {}};
  proto::ExchangeRequest request;
  request.set_format(kParametersFormat);
  request.set_node_id(options_.node_id);
  *request.mutable_began_with() = to_message(beginning_.version);
  const LearnedParameters changes = changes_between(beginning_.values, sent);
  if (!behind && has_changes(changes)) *request.mutable_changes() = to_message(changes);
  const auto lead = on_loop([](const NodeLearner& learner) { return learner.lead(); });
  request.set_learned_lead(lead.value_or(0));
  proto::ExchangeReply reply;
  const Status answered = controller_->exchange(request, &reply);
  // Without an answer, only the node's own evidence counts.
  on_loop([pooled = answered.ok() ? reply.learned_lead() : 0](const NodeLearner& learner) {
    learner.set_fleet_lead(pooled);
    return true;
  });
  TERRACE_RETURN_IF_ERROR(answered);
  if (reply.beginning_wanted()) {
    *request.mutable_beginning() = to_message(beginning_.values);
    reply.Clear();
    TERRACE_RETURN_IF_ERROR(controller_->exchange(request, &reply));
  }
  if (!reply.has_values()) return ok_status();
  if (reply.format() != kParametersFormat) {
    return error(StatusCode::kFailedPrecondition,
                 "the controller's parameters have format " + std::to_string(reply.format()) +
                     ", the node's " + std::to_string(kParametersFormat) +
                     ": they are ignored; upgrade the node");
  }
  return adopt({from_message(reply.version()), from_message(reply.values()), {}}, sent);
}

/// The node has learned more since it reported.
Status ControllerLink::adopt(const FleetState& fleet, const LearnedParameters& sent) {
  if (!same_sizes(fleet.values, sent)) {
    return error(StatusCode::kFailedPrecondition,
                 "the controller's parameters have other sizes: they are ignored");
  }
  const auto adopted = on_loop([&](const NodeLearner& learner) {
    const std::optional<LearnedParameters> now = learner.learned();
    return now && learner.adopt(with_changes(fleet.values, changes_between(sent, *now)));
  });
  if (!adopted) return ok_status();
  if (!*adopted) {
    return error(StatusCode::kInvalidArgument,
                 "the eviction policy refused the controller's parameters: they are ignored");
  }
  beginning_ = fleet;
  metrics_.version.set(fleet.version.number);
  save_beginning();
  return ok_status();
}

/// Writes a line only if something has changed.
void ControllerLink::note(const Status& status) {
  if (!wait(Nanos(0))) return;
  (status.ok() ? metrics_.exchanges : metrics_.failures).add();
  metrics_.silent.set(status.ok() ? 0 : 1);
  if (status.code() == std::exchange(reported_, status.code())) return;
  if (status.ok()) {
    log_info("event=controller_answers version={}", beginning_.version.number);
  } else {
    log_warning("event=controller_unavailable error=\"{}\" effect=\"the node learns alone\"",
                status);
  }
}

void ControllerLink::load_beginning() {
  beginning_.values = fresh_parameters();
  if (options_.data_directory.empty()) return;
  const std::string path = options_.data_directory + "/" + kBeginningFile;
  const StatusOr<std::string> bytes = read_whole(path, kBeginningBytesMax);
  if (bytes.status().code() == StatusCode::kNotFound) return;
  StatusOr<FleetState> state = bytes.ok() ? state_of(*bytes) : bytes.status();
  if (!state.ok()) {
    return log_warning("event=fleet_version_unknown file={} error=\"{}\"", path, state.status());
  }
  beginning_ = *std::move(state);
  metrics_.version.set(beginning_.version.number);
}

void ControllerLink::save_beginning() const {
  if (options_.data_directory.empty()) return;
  const Status saved = write_durably(options_.data_directory, kBeginningFile, to_bytes(beginning_));
  if (!saved.ok()) log_warning("event=fleet_version_not_saved error=\"{}\"", saved);
}
}  // namespace terrace
