#include "tools/evaluation/demo/tier_calls.h"

#include "proto/message_kind.h"
#include "proto/tiers.grpc.pb.h"
#include "tools/cli/admin_call.h"
#include "tools/cli/connection.h"
#include "tools/cli/objects/content.h"

namespace terrace {
namespace {
constexpr uint64_t kSeed = 20;

Status outcome_of(const proto::ObjectsReply& reply) {
  if (reply.results_size() != 1) return error(StatusCode::kInternal, "no answer for the key");
  return error(status_code_of(reply.results(0).code()), reply.results(0).message());
}
}  // namespace

std::string tiers_of(const proto::ExplainReply& said) {
  std::string text;
  for (const auto& copy : said.copies()) text += (text.empty() ? "" : ", ") + copy.tier();
  return text.empty() ? "none" : text;
}

Status TierCalls::connect(const std::string& endpoint) {
  globals_.node = endpoint;
  TERRACE_ASSIGN_OR_RETURN(FileMover mover, FileMover::open(globals_, kFilesNamespace));
  mover_ = std::make_unique<FileMover>(std::move(mover));
  return ok_status();
}

Status TierCalls::put(const std::string& name, Durability durability, const Retention& retention) {
  return mover_->put_content(content_seed(name, kSeed), kObjectBytes, name, durability, retention);
}

StatusOr<TierCalls::Read> TierCalls::get(const std::string& name) {
  TERRACE_ASSIGN_OR_RETURN(const ChunkKey key, key_for(mover_->client(), mover_->ns(), name));
  Read read;
  uint64_t at = 0;
  TERRACE_RETURN_IF_ERROR(mover_->get(
      key, kObjectBytes,
      [&](std::span<const std::byte> bytes) {
        read.wrong_bytes += count_differences(content_seed(name, kSeed), at, bytes);
        at += bytes.size();
        return ok_status();
      },
      &read.tier_bytes));
  read.wrong_bytes += kObjectBytes - at;
  return read;
}

Status TierCalls::erase(const std::string& name) {
  TERRACE_ASSIGN_OR_RETURN(const ChunkKey key, key_for(mover_->client(), mover_->ns(), name));
  return mover_->erase(key);
}

StatusOr<proto::ObjectsOf> TierCalls::object(const std::string& name) {
  TERRACE_ASSIGN_OR_RETURN(const ChunkKey key, key_for(mover_->client(), mover_->ns(), name));
  proto::ObjectsOf out;
  out.set_tenant(globals_.tenant);
  out.set_name(kFilesNamespace);
  out.set_keys(pack_keys({&key, 1}));
  return out;
}

StatusOr<proto::ExplainReply> TierCalls::explain(const std::string& name) {
  proto::ExplainRequest request;
  TERRACE_ASSIGN_OR_RETURN(*request.mutable_object(), object(name));
  return admin_call<proto::TierAdmin>(globals_, globals_.node, request,
                                      &proto::TierAdmin::Stub::Explain);
}

StatusOr<proto::TierStatusReply> TierCalls::tiers() {
  return admin_call<proto::TierAdmin>(globals_, globals_.node, proto::TierStatusRequest(),
                                      &proto::TierAdmin::Stub::TierStatus);
}

Status TierCalls::pin(const std::string& name, bool pin) {
  proto::SetPinRequest request;
  TERRACE_ASSIGN_OR_RETURN(*request.mutable_objects(), object(name));
  request.set_pin(pin);
  TERRACE_ASSIGN_OR_RETURN(const proto::ObjectsReply reply,
                           admin_call<proto::TierAdmin>(globals_, globals_.node, request,
                                                        &proto::TierAdmin::Stub::SetPin));
  return outcome_of(reply);
}

Status TierCalls::move(const std::string& name, const std::string& to) {
  proto::MoveRequest request;
  TERRACE_ASSIGN_OR_RETURN(*request.mutable_objects(), object(name));
  request.set_to(to);
  TERRACE_ASSIGN_OR_RETURN(const proto::ObjectsReply reply,
                           admin_call<proto::TierAdmin>(globals_, globals_.node, request,
                                                        &proto::TierAdmin::Stub::Move));
  return outcome_of(reply);
}

StatusOr<proto::ClearProgress> TierCalls::clear() {
  TERRACE_ASSIGN_OR_RETURN(const AdminCall call, begin_admin_call(globals_, globals_.node));
  const auto stub = proto::TierAdmin::NewStub(call.channel);
  proto::ClearRequest request;
  request.mutable_objects()->set_tenant(globals_.tenant);
  request.mutable_objects()->set_name(kFilesNamespace);
  const auto stream = stub->Clear(call.context.get(), request);
  proto::ClearProgress progress;
  while (stream->Read(&progress)) {
  }
  TERRACE_RETURN_IF_ERROR(status_of_call(stream->Finish(), globals_.node));
  return progress;
}
}  // namespace terrace
