#include "transport/rdma/rdma_device.h"

#include <fcntl.h>
#include <sys/resource.h>

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <utility>

#include "base/check.h"

namespace terrace {
namespace {

// Set in the wr_id of a receive buffer; other wr_ids contain a serial.
constexpr uint64_t kFrameBit = uint64_t{1} << 63;
constexpr uint32_t kChunkFrames = 40;
constexpr uint32_t kCompletionsAtFirst = 4096;
constexpr uint32_t kFramesMax = 16384;  // receive buffers of one port
constexpr int kPollBatch = 16;

bool make_nonblocking(int fd) {
  const int flags = ::fcntl(fd, F_GETFL);
  return flags >= 0 && ::fcntl(fd, F_SETFL, flags | O_NONBLOCK) == 0;
}

class RegisteredKeys final : public RdmaKeys {
 public:
  explicit RegisteredKeys(VerbsMemory memory)
      : RdmaKeys(memory.get()->lkey, memory.get()->rkey), memory_(std::move(memory)) {}

 private:
  const VerbsMemory memory_;
};

int rights_of(RdmaAccess access) {
  constexpr int kPeers = IBV_ACCESS_REMOTE_WRITE | IBV_ACCESS_REMOTE_READ;
  return IBV_ACCESS_LOCAL_WRITE | (access == RdmaAccess::peers ? kPeers : 0);
}

/// The library's symbol fills the older fields of the structure, which are all that we read.
int query_port(ibv_context* context, uint8_t port, ibv_port_attr* out) {
  return verbs().query_port(context, port, reinterpret_cast<_compat_ibv_port_attr*>(out));
}

uint8_t mtu_enum(uint32_t bytes) {
  uint8_t mtu = 1;
  while (mtu < 5 && (128u << (mtu + 1)) <= bytes) ++mtu;
  return mtu;
}
}  // namespace

class RdmaDevice::Watch final : public IoOp {
 public:
  Watch(RdmaDevice* device, int fd, void (RdmaDevice::*ready)())
      : device_(device), fd_(fd), ready_(ready) {}
  void arm() { device_->loop_->poll_readable(fd_, this); }
  void io_done(int32_t) override {
    if (device_->closing_) return device_->sink_->device_drained();
    (device_->*ready_)();
  }

 private:
  RdmaDevice* const device_;
  const int fd_;
  void (RdmaDevice::*const ready_)();
};

RdmaDevice::RdmaDevice(const RdmaOptions& options, Loop* loop, Sink* sink)
    : options_(options), loop_(loop), sink_(sink) {}

RdmaDevice::~RdmaDevice() {
  TERRACE_CHECK(!poll_scheduled_);
}

StatusOr<std::vector<std::unique_ptr<RdmaDevice>>> RdmaDevice::open_all(const RdmaOptions& options,
                                                                        Loop* loop, Sink* sink) {
  TERRACE_RETURN_IF_ERROR(system_verbs().status());
  int count = 0;
  ibv_device** const list = verbs().get_device_list(&count);
  const std::unique_ptr<ibv_device*, void (*)(ibv_device**)> owner(list, verbs().free_device_list);
  if (list == nullptr || count == 0) {
    return error(StatusCode::kUnavailable,
                 "no RDMA device: ibv_get_device_list found none; load a driver or use tcp");
  }
  std::vector<std::unique_ptr<RdmaDevice>> out;
  const size_t paths_max = std::clamp<size_t>(options.paths_max, 1, kRdmaPathsMax);
  Status first_problem;
  const auto try_port = [&](ibv_device* device, uint8_t port) {
    auto opened = std::unique_ptr<RdmaDevice>(new RdmaDevice(options, loop, sink));
    Status status = opened->open(device, port);
    if (status.ok()) out.push_back(std::move(opened));
    first_problem.update(status);
    return status;
  };
  for (const std::string& wanted : options.devices) {
    const size_t colon = wanted.find(':');
    const std::string name = wanted.substr(0, colon);
    const int port = colon == std::string::npos ? 1 : std::atoi(wanted.c_str() + colon + 1);
    const auto found = std::find_if(list, list + count, [&name](ibv_device* device) {
      return name == verbs().get_device_name(device);
    });
    if (found == list + count || port < 1 || port > 255 || out.size() == paths_max) {
      return error(StatusCode::kUnavailable, "no RDMA device " + wanted + ", or too many named");
    }
    TERRACE_RETURN_IF_ERROR(try_port(*found, static_cast<uint8_t>(port)));
  }
  for (int i = 0; i < count && options.devices.empty(); ++i) {
    for (uint8_t port = 1; port <= 2 && out.size() < paths_max; ++port) {
      (void)try_port(list[i], port);
    }
  }
  if (out.empty()) return first_problem;
  return out;
}

Status RdmaDevice::open(ibv_device* device, uint8_t port) {
  name_ = verbs().get_device_name(device);
  if (port != 1) name_ += ":" + std::to_string(port);
  port_number_ = port;
  context_.reset(verbs().open_device(device));
  if (!context_) return verbs_error(errno, "opening RDMA device " + name_);
  ibv_port_attr attributes{};
  int failed = verbs().query_device(context_.get(), &limits_);
  if (failed == 0) failed = query_port(context_.get(), port, &attributes);
  if (failed != 0) return verbs_error(failed, "querying RDMA device " + name_);
  if (attributes.state != IBV_PORT_ACTIVE) {
    return error(StatusCode::kUnavailable, "RDMA port " + name_ + " is not active");
  }
  TERRACE_ASSIGN_OR_RETURN(address_, read_address(attributes));
  mtu_ = static_cast<uint8_t>(attributes.active_mtu);
  if (options_.mtu != 0) mtu_ = std::min(mtu_, mtu_enum(options_.mtu));
  domain_.reset(verbs().alloc_pd(context_.get()));
  channel_.reset(verbs().create_comp_channel(context_.get()));
  if (!domain_ || !channel_) return verbs_error(errno, "setting up RDMA device " + name_);
  const int completions = std::min<int>(kCompletionsAtFirst, limits_.max_cqe);
  cq_.reset(verbs().create_cq(context_.get(), completions, nullptr, channel_.get(), 0));
  ibv_srq_init_attr receives{};
  receives.attr.max_wr = std::min<uint32_t>(kFramesMax, static_cast<uint32_t>(limits_.max_srq_wr));
  receives.attr.max_sge = 1;
  srq_.reset(verbs().create_srq(domain_.get(), &receives));
  if (!cq_ || !srq_ || !make_nonblocking(channel_.get()->fd) ||
      !make_nonblocking(context_.get()->async_fd)) {
    return verbs_error(errno, "creating the queues of RDMA device " + name_);
  }
  channel_watch_ = std::make_unique<Watch>(this, channel_.get()->fd, &RdmaDevice::channel_ready);
  async_watch_ = std::make_unique<Watch>(this, context_.get()->async_fd, &RdmaDevice::async_ready);
  return ok_status();
}

/// New queue pairs use the new address. A port without any GID keeps the old one; the next GID
/// causes another event.
void RdmaDevice::address_changed() {
  ibv_port_attr attributes{};
  if (query_port(context_.get(), port_number_, &attributes) != 0) return;
  const StatusOr<RdmaAddress> found = read_address(attributes);
  if (!found.ok()) return;
  const std::lock_guard lock(address_mutex_);
  address_ = *found;
}

StatusOr<RdmaAddress> RdmaDevice::read_address(const ibv_port_attr& attributes) const {
  return read_rdma_address(context_.get(), port_number_, attributes, options_.gid_index, name_);
}

RdmaAddress RdmaDevice::address() const {
  const std::lock_guard lock(address_mutex_);
  return address_;
}

RdmaPathEndpoint RdmaDevice::endpoint() const {
  const RdmaAddress here = address();
  RdmaPathEndpoint out;
  std::memcpy(out.gid.data(), here.gid.raw, out.gid.size());
  out.lid = here.lid;
  out.ethernet = here.ethernet;
  out.mtu = mtu_;
  out.reads_max = static_cast<uint8_t>(std::clamp(limits_.max_qp_rd_atom, 1, 16));
  return out;
}

StatusOr<std::unique_ptr<RdmaKeys>> RdmaDevice::register_memory(std::span<std::byte> memory,
                                                                RdmaAccess access) const {
  TERRACE_ASSIGN_OR_RETURN(VerbsMemory registered, register_with_flags(memory, rights_of(access)));
  return std::unique_ptr<RdmaKeys>(std::make_unique<RegisteredKeys>(std::move(registered)));
}

StatusOr<std::unique_ptr<RdmaKeys>> RdmaDevice::register_dmabuf(int dmabuf, uint64_t offset,
                                                                std::span<std::byte> addresses,
                                                                RdmaAccess access) const {
  VerbsMemory registered(verbs().reg_dmabuf_mr(domain_.get(), offset, addresses.size(),
                                               reinterpret_cast<uint64_t>(addresses.data()), dmabuf,
                                               rights_of(access)));
  if (registered) {
    return std::unique_ptr<RdmaKeys>(std::make_unique<RegisteredKeys>(std::move(registered)));
  }
  const int error_number = errno;
  const std::string what = "registering a dmabuf of " + std::to_string(addresses.size()) +
                           " bytes with " + name_ + ": " + std::strerror(error_number);
  if (error_number != EOPNOTSUPP) return error(StatusCode::kFailedPrecondition, what);
  return error(StatusCode::kUnimplemented, what + "; this NIC reaches host memory only");
}

StatusOr<VerbsMemory> RdmaDevice::register_with_flags(std::span<std::byte> memory,
                                                      int access) const {
  VerbsMemory out(verbs().reg_mr(domain_.get(), memory.data(), memory.size(), access));
  if (out) return out;
  const int error_number = errno;
  std::string what = "registering " + std::to_string(memory.size()) + " bytes with " + name_;
  rlimit limit{};
  (void)::getrlimit(RLIMIT_MEMLOCK, &limit);
  if (error_number == ENOMEM && limit.rlim_cur != RLIM_INFINITY) {
    what += ": over RLIMIT_MEMLOCK, " + std::to_string(limit.rlim_cur) +
            " bytes; raise it (systemd: LimitMEMLOCK=infinity, shell: ulimit -l)";
  } else {
    what += std::string(": ") + std::strerror(error_number);
  }
  return error(StatusCode::kResourceExhausted, std::move(what));
}

Status RdmaDevice::reserve(uint32_t completions, uint32_t frames) {
  const uint32_t wanted = cq_reserved_ + completions;
  const auto have = static_cast<uint32_t>(cq_.get()->cqe);
  if (wanted > have) {
    const uint32_t next =
        std::min(std::max(wanted, 2 * have), static_cast<uint32_t>(limits_.max_cqe));
    if (wanted > next || verbs().resize_cq(cq_.get(), static_cast<int>(next)) != 0) {
      return error(StatusCode::kResourceExhausted,
                   "too many peers for the completion queue of " + name_);
    }
  }
  if (frames_wanted_ + frames > kFramesMax) {
    return error(StatusCode::kResourceExhausted,
                 "too many peers for the receive queue of " + name_);
  }
  while (frames_posted_ + free_buffers_.size() < frames_wanted_ + frames) {
    TERRACE_RETURN_IF_ERROR(add_chunk());
  }
  cq_reserved_ = wanted;
  frames_wanted_ += frames;
  while (frames_posted_ < frames_wanted_) {
    const uint32_t buffer = free_buffers_.back();
    free_buffers_.pop_back();
    post_receive(buffer);
  }
  return ok_status();
}

/// Posted receive buffers stay posted until a message uses them.
void RdmaDevice::release(uint32_t completions, uint32_t frames) {
  cq_reserved_ -= completions;
  frames_wanted_ -= frames;
}

Status RdmaDevice::add_chunk() {
  Chunk chunk;
  TERRACE_ASSIGN_OR_RETURN(chunk.memory, AlignedBuffer::allocate(kChunkFrames * kRdmaFrameBytes));
  TERRACE_ASSIGN_OR_RETURN(chunk.registration,
                           register_with_flags(chunk.memory.span(), IBV_ACCESS_LOCAL_WRITE));
  for (uint32_t i = 0; i < kChunkFrames; ++i) {
    free_buffers_.push_back(static_cast<uint32_t>(chunks_.size()) * kChunkFrames + i);
  }
  chunks_.push_back(std::move(chunk));
  return ok_status();
}

std::span<std::byte> RdmaDevice::buffer_at(uint32_t buffer) {
  return chunks_[buffer / kChunkFrames].memory.span().subspan(
      size_t{buffer % kChunkFrames} * kRdmaFrameBytes, kRdmaFrameBytes);
}

void RdmaDevice::post_receive(uint32_t buffer) {
  ibv_sge entry{.addr = reinterpret_cast<uint64_t>(buffer_at(buffer).data()),
                .length = kRdmaFrameBytes,
                .lkey = chunks_[buffer / kChunkFrames].registration.get()->lkey};
  ibv_recv_wr request{};
  request.wr_id = kFrameBit | buffer;
  request.sg_list = &entry;
  request.num_sge = 1;
  ibv_recv_wr* bad = nullptr;
  // This fails only when the device was removed, which async_ready() reports.
  if (ibv_post_srq_recv(srq_.get(), &request, &bad) == 0) ++frames_posted_;
}

void RdmaDevice::start() {
  async_watch_->arm();
  schedule_poll();
}

void RdmaDevice::close() {
  closing_ = true;
  if (channel_watch_->in_flight()) loop_->cancel(channel_watch_.get());
  if (async_watch_->in_flight()) loop_->cancel(async_watch_.get());
}

bool RdmaDevice::drained() const {
  return !poll_scheduled_ && !channel_watch_->in_flight() && !async_watch_->in_flight();
}

void RdmaDevice::channel_ready() {
  ibv_cq* cq = nullptr;
  void* context = nullptr;
  // At most one event was requested. A second one would only cause one more poll.
  if (verbs().get_cq_event(channel_.get(), &cq, &context) == 0) verbs().ack_cq_events(cq, 1);
  poll();
}

void RdmaDevice::async_ready() {
  ibv_async_event event{};
  while (verbs().get_async_event(context_.get(), &event) == 0) {
    const ibv_event_type type = event.event_type;
    const bool this_port = event.element.port_num == port_number_;
    verbs().ack_async_event(&event);
    if (type == IBV_EVENT_DEVICE_FATAL || (type == IBV_EVENT_PORT_ERR && this_port)) {
      sink_->port_lost(this, error(StatusCode::kUnavailable,
                                   "RDMA port " + name_ + ": " + verbs().event_type_str(type)));
    }
    const bool moved = type == IBV_EVENT_GID_CHANGE || type == IBV_EVENT_LID_CHANGE;
    if (moved && this_port) address_changed();
    if (type == IBV_EVENT_DEVICE_FATAL)
      return;  // do not wait again, because the descriptor stays readable
  }
  async_watch_->arm();
}

void RdmaDevice::schedule_poll() {
  if (std::exchange(poll_scheduled_, true)) return;
  loop_->defer([this] {
    poll_scheduled_ = false;
    if (closing_) return sink_->device_drained();
    poll();
  });
}

/// Handles a bounded number of completions; the rest waits for the next turn. An event is requested
/// only if the queue is empty. The queue is polled again after that, so that no completion is
/// missed.
void RdmaDevice::poll() {
  const size_t found = poll_some();
  if (found < options_.turn_completions_max) {
    if (options_.busy_poll > Nanos(0)) {
      const Nanos now = loop_->now();
      if (found > 0) last_work_ = now;
      if (now - last_work_ < options_.busy_poll) return schedule_poll();
    }
    if (ibv_req_notify_cq(cq_.get(), 0) == 0 && poll_some() == 0) {
      if (!channel_watch_->in_flight()) channel_watch_->arm();
      return;
    }
  }
  schedule_poll();
}

size_t RdmaDevice::poll_some() {
  ibv_wc completions[kPollBatch];
  size_t found = 0;
  size_t bytes = 0;
  while (found < options_.turn_completions_max) {
    const int n = ibv_poll_cq(cq_.get(), kPollBatch, completions);
    if (n <= 0) break;
    for (int i = 0; i < n; ++i) bytes += dispatch(completions[i]);
    found += static_cast<size_t>(n);
    if (bytes >= options_.turn_bytes_max) {
      found = std::max<size_t>(found, options_.turn_completions_max);
    }
  }
  if (found > 0) sink_->poll_finished();
  return found;
}

size_t RdmaDevice::dispatch(const ibv_wc& completion) {
  if ((completion.wr_id & kFrameBit) == 0) {
    sink_->completed(static_cast<uint32_t>(completion.wr_id >> 32), completion);
    return 0;
  }
  const auto buffer = static_cast<uint32_t>(completion.wr_id & 0xFFFFFFFF);
  const bool good = completion.status == IBV_WC_SUCCESS && completion.opcode == IBV_WC_RECV;
  const size_t bytes = good ? std::min(completion.byte_len, kRdmaFrameBytes) : 0;
  if (good) sink_->frame_received(this, completion.qp_num, buffer_at(buffer).first(bytes));
  --frames_posted_;
  if (frames_posted_ < frames_wanted_) {
    post_receive(buffer);
  } else {
    free_buffers_.push_back(buffer);
  }
  return bytes;
}
}  // namespace terrace
