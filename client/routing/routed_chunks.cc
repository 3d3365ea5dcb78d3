// Erases or prefetches chunks, one request after the other.
#include <algorithm>
#include <utility>

#include "base/limits.h"
#include "client/coded/chunk_objects.h"
#include "client/ops/object_error.h"
#include "client/routing/routed_transfer.h"

namespace terrace {
namespace {

class RoutedChunks final : public RoutedOp {
 public:
  RoutedChunks(std::span<const ChunkKey> chunks, bool with_cold, MakeRoutedOp make)
      : chunks_(chunks.begin(), chunks.end()),
        objects_each_(with_cold ? 2 : 1),
        make_(std::move(make)) {}
  void cancel(const Status& why) override {
    stopped_ = why;
    request_->cancel(why);
  }

 private:
  void on_start() override {
    const auto rest = std::span(chunks_).subspan(whole_.key_codes.size());
    const size_t count = std::min(rest.size(), kKeysPerRequestMax / objects_each_);
    request_ = make_(objects_of_chunks(rest.first(count), objects_each_ == 2));
    request_->start(&context(), head(), [this](const Completion& result) { take(result); });
  }

  void take(const Completion& result) {
    std::vector<StatusCode>& codes = whole_.key_codes;
    for (size_t i = 0; i < result.key_codes.size(); i += objects_each_) {
      const StatusCode own = result.key_codes[i], last = result.key_codes[i + objects_each_ - 1];
      codes.push_back(own == StatusCode::kOk && last != StatusCode::kNotFound ? last : own);
    }
    if (result.status.code() != StatusCode::kNotFound) whole_.status.update(result.status);
    if (operations().loop()->now() >= head().deadline)
      stopped_.update(StatusCode::kDeadlineExceeded);
    if (codes.size() < chunks_.size() && stopped_.ok()) return on_start();
    codes.resize(chunks_.size(), stopped_.code());
    for (size_t i = 0; i < codes.size(); ++i) {
      const bool worse = whole_.status.ok() || (whole_.status.code() == StatusCode::kNotFound &&
                                                codes[i] != StatusCode::kNotFound);
      if (worse && codes[i] != StatusCode::kOk)
        whole_.status = object_error(codes[i], chunks_[i], name_of(codes[i]));
    }
    finish(std::move(whole_));
  }

  const std::vector<ChunkKey> chunks_;
  const size_t objects_each_;
  const MakeRoutedOp make_;
  std::shared_ptr<RoutedOp> request_;
  Status stopped_;
  Completion whole_;
};
}  // namespace

std::shared_ptr<RoutedOp> make_routed_chunks(std::span<const ChunkKey> chunks, bool with_cold,
                                             MakeRoutedOp make) {
  return std::make_shared<RoutedChunks>(chunks, with_cold, std::move(make));
}
}  // namespace terrace
