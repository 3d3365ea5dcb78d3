#include "storage/shared/shared_verifier.h"

#include <algorithm>
#include <atomic>
#include <deque>
#include <string>
#include <utility>

#include "base/limits.h"
#include "storage/shared/shared_tier.h"

namespace terrace {
namespace {

/// MiB per step; at a lower rate, the data of one second. Larger steps need fewer requests to a
/// bucket.
constexpr uint64_t kStepMibMax = 4;
constexpr Nanos kBusyPause = milliseconds(100);
constexpr Nanos kMovePause = milliseconds(250);
constexpr int kMovesMax = 3;
constexpr Nanos kClosePause = seconds(1);
}  // namespace

SharedVerifier::SharedVerifier(StoreParts& store) : store_(store), timer_([this] { tick(); }) {}

SharedVerifier::~SharedVerifier() {
  store_.loop->disarm(&timer_);
  // Closing them here could block forever, so they are never freed.
  static auto* const kept = new std::deque<std::shared_ptr<SharedVerify>>;
  for (std::shared_ptr<SharedVerify>& each : left_) kept->push_back(std::move(each));
}

void SharedVerifier::arm(Nanos pause) {
  store_.loop->arm(&timer_, store_.loop->now() + pause);
}

void SharedVerifier::run(std::shared_ptr<VerifyPass> pass) {
  pass_ = std::move(pass);
  SharedVerifyOptions options;
  options.step = Nanos(store_.config.shared_timeout) / 4;
  verify_ = std::make_shared<SharedVerify>(store_.shared->medium(), options, &store_.loop->clock());
  unmoved_ = 0;
  arm(Nanos(0));
}

void SharedVerifier::stop() {
  stopped_ = true;
  if (pass_ != nullptr) end(error(StatusCode::kUnavailable, "the store is closing"));
  store_.loop->disarm(&timer_);
}

void SharedVerifier::tick() {
  if (pass_ == nullptr) return close_left();
  if (pass_->cancelled) return end(error(StatusCode::kCancelled, "the pass was cancelled"));
  if (damage_.has_damage()) return set_aside();
  start_step();
}

void SharedVerifier::start_step() {
  const uint64_t bytes_max = std::clamp<uint64_t>(pass_->mib_per_s, 1, kStepMibMax) * kMiB;
  SharedCall call;
  call.priority = SharedPriority::background;
  // A step starts no call late. But its last read may be repeated, and the listing of a bucket may
  // have many pages.
  call.bytes = store_.shared->medium()->copies() ? kObjectBytesMax : 2 * bytes_max;
  const auto began = std::make_shared<std::atomic<bool>>(false);
  call.work = [verify = verify_, began, bytes_max] {
    *began = true;
    return verify->step(bytes_max);
  };
  call.then = [this, verify = verify_, began](const Status& result) {
    // If the step did not begin, it waited too long for other background work. That does not mean
    // that the medium failed.
    if (*began) return stepped(verify, result);
    if (verify != verify_) return let_go(verify);
    reading_ = false;
    if (result.code() != StatusCode::kDeadlineExceeded) return end(result);  // fenced meanwhile
    arm(kBusyPause);
  };
  const Status started = store_.shared->calls().start(std::move(call));
  reading_ = started.ok();
  if (started.code() == StatusCode::kResourceExhausted) return arm(kBusyPause);
  if (!started.ok()) end(started);
}

void SharedVerifier::stepped(const std::shared_ptr<SharedVerify>& verify, const Status& result) {
  // After a late call the thread may still run the step. It closes the copy when it sees that the
  // pass was abandoned.
  const bool late = result.code() == StatusCode::kDeadlineExceeded;
  if (verify != verify_) {
    if (!late) let_go(verify);
    return;
  }
  if (late) return end(result);
  reading_ = false;
  const SharedVerify::Step& did = verify->last();
  pass_->objects += did.objects;
  pass_->bytes += did.bytes;
  pass_->skipped += did.skipped;
  store_.metrics.scrubbed_bytes.add(did.bytes);
  store_.metrics.bytes_verified.add(did.bytes);
  const uint64_t rate = std::max<uint64_t>(1, pass_->mib_per_s) * kMiB;
  pause_ = Nanos(static_cast<int64_t>(did.bytes * 1'000'000'000 / rate));
  if (!result.ok()) return end(result);
  if (did.has_damage()) {
    pass_->bad += did.damaged_file ? did.damaged_file->objects : 1;
    damage_ = did;
    tries_ = 0;
    return set_aside();
  }
  if (!verify->over()) return arm(pause_);
  store_.metrics.scrub_passes.add();
  end(verify->incomplete());
}

void SharedVerifier::set_aside() {
  const auto then = [this, verify = verify_](const Status& result) {
    if (verify == verify_) was_set_aside(result);
  };
  if (damage_.damaged_file) store_.shared->quarantine(*damage_.damaged_file, then);
  if (damage_.damaged) {
    store_.shared->remove({&*damage_.damaged, 1}, RemovalReason::quarantined, then);
  }
}

/// Tries several times, because every node would list a damaged copy that was not moved, and every
/// read of it would fail.
void SharedVerifier::was_set_aside(const Status& result) {
  const bool gone = result.ok() || result.code() == StatusCode::kNotFound;
  if (!gone && ++tries_ < kMovesMax) return arm(kMovePause);
  if (!gone) {
    ++unmoved_;
    unmoved_why_ = result;
  }
  damage_ = {};
  arm(pause_);
}

void SharedVerifier::end(Status result) {
  store_.loop->disarm(&timer_);
  verify_->abandon();
  std::shared_ptr<SharedVerify> verify = std::move(verify_);
  if (!std::exchange(reading_, false)) let_go(std::move(verify));
  damage_ = {};
  if (unmoved_ > 0) {
    std::string text = std::to_string(unmoved_) + " damaged copies could not be moved to " +
                       kSharedQuarantine + "/: " + unmoved_why_.message();
    if (!result.ok()) text = result.message() + "; " + text;
    result = error(result.ok() ? unmoved_why_.code() : result.code(), text);
  }
  const std::shared_ptr<VerifyPass> pass = std::move(pass_);
  pass->result = std::move(result);
  pass->over = true;
  if (!left_.empty() && !stopped_) arm(kClosePause);
}

/// Closes the copy that an ended pass has still open. A thread does this, because it may block. No
/// other thread may use `verify`.
void SharedVerifier::let_go(std::shared_ptr<SharedVerify> verify) {
  if (!verify->open()) return;
  SharedCall call;
  call.priority = SharedPriority::background;
  call.work = [verify] {
    verify->close();
    return ok_status();
  };
  call.then = [](const Status&) {};
  if (store_.shared->calls().start(std::move(call)).ok()) return;
  left_.push_back(std::move(verify));
  if (pass_ == nullptr && !stopped_) arm(kClosePause);
}

void SharedVerifier::close_left() {
  for (std::shared_ptr<SharedVerify>& each : std::exchange(left_, {})) let_go(std::move(each));
}
}  // namespace terrace
