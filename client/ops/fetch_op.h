// One fetch. It lets the node write only where the request said, checks every delivery in the
// engine's memory, and reports how many layers are ready. Loop thread after submission.
#pragma once
#include <array>
#include <memory>
#include <string>
#include <vector>

#include "client/memory/delivery_check.h"
#include "client/memory/redirection.h"
#include "client/ops/client_op.h"
#include "proto/data.pb.h"

namespace terrace {

class ClientFetch final : public ClientOp {
 public:
  struct Parts {
    proto::FetchRequest request;  // has the pool and the flags; on_start() adds the other fields
    std::unique_ptr<DeliveryCheck> check;
    std::shared_ptr<const RegionUses> memory;
    LeaseId lease;
    bool verify;
    std::atomic<uint64_t>* bytes_arrived = nullptr;  // as in FetchOptions
    Redirection redirection{};                       // as in Submitter::fetch()
  };
  explicit ClientFetch(Parts parts) : parts_(std::move(parts)) {}

  void on_message(uint32_t sub, const Message& message) override;
  bool accept_write(const IncomingWrite& write, std::vector<uint32_t>* crc_runs) override;
  void on_write(const IncomingWrite& write) override;
  bool fetches() const override { return true; }
  bool uses_device_memory() const override { return parts_.memory->device() != nullptr; }

 private:
  Status on_start(uint32_t ns) override;
  void fill(const Status& why, Completion* completion) override;
  void release_memory() override { parts_.memory.reset(); }
  void on_quiesced() override { finish_when_whole(); }
  Status parse(const IncomingWrite& write);
  void check_frame(std::span<const Delivery> deliveries, std::span<const uint32_t> unit_sums);
  void refuse(Status why);
  void finish_when_whole();
  Status unexpected_frame() const;
  void publish_layers();
  StatusCode code_of(size_t item, const Status& why) const;

  Parts parts_;
  // The last frame that parse() accepted. Most frames arrive before the next one begins.
  std::string parsed_body_;
  std::vector<Delivery> deliveries_;
  uint64_t tag_ = 0;
  uint64_t frames_accepted_ = 0;
  uint64_t frames_delivered_ = 0;
  uint32_t layers_published_ = 0;
  bool refused_ = false;
  bool replied_ = false;
  proto::FetchReply reply_;
};
}  // namespace terrace
