#include "transport/rdma/rdma_device.h"

#include <fcntl.h>
#include <sys/resource.h>

#include <algorithm>
#include <cerrno>
#include <cmath>
#include <cstdlib>
#include <cstring>
#include <utility>

#include "base/check.h"
#include "base/system/cpu.h"

namespace terrace {
namespace {

// Set in the wr_id of a receive buffer; other wr_ids contain a serial.
constexpr uint64_t kFrameBit = uint64_t{1} << 63;
constexpr uint32_t kChunkFrames = 40;
constexpr uint32_t kCompletionsAtFirst = 4096;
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

StatusOr<std::vector<RdmaPortChoice>> choose_ports_here(const RdmaOptions& options,
                                                        std::span<const std::string> devices) {
  const std::vector<uint32_t> cpus =
      options.near_cpus.empty() ? cpus_of_this_thread() : options.near_cpus;
  const char* const moved = ::secure_getenv("SYSFS_PATH");  // libibverbs obeys it too
  const std::string sysfs = moved != nullptr ? moved : kSysfs;
  return choose_rdma_ports(read_rdma_ports(sysfs, devices),
                           {.names = options.devices,
                            .ports_max = std::clamp<size_t>(options.paths_max, 1, kRdmaPathsMax),
                            .gpu = read_pci_place(sysfs, options.near_gpu),
                            .numa_nodes = numa_nodes_of(cpus)});
}

RdmaPortReport report_of(const RdmaPortChoice& choice) {
  const char* const use = choice.use == RdmaPortUse::regular ? "used: "
                          : choice.use == RdmaPortUse::spare ? "spare: "
                                                             : "not used: ";
  RdmaPortReport report{.name = choice.port.name(), .text = use + choice.why};
  report.spare = choice.use == RdmaPortUse::spare;
  report.gpu_distance = choice.gpu_distance;
  if (const RdmaRail rail = choice.rail; rail.count > 1) {
    report.text += "; rail " + std::to_string(rail.index + 1) + " of " + std::to_string(rail.count);
  }
  if (choice.port.gbit_per_s > 0) {
    report.text += "; " + std::to_string(std::lround(choice.port.gbit_per_s)) + " Gb/s";
  }
  return report;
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

StatusOr<std::vector<std::unique_ptr<RdmaDevice>>> RdmaDevice::open_all(
    const RdmaOptions& options, Loop* loop, Sink* sink, std::vector<RdmaPortReport>* report) {
  TERRACE_RETURN_IF_ERROR(system_verbs().status());
  int count = 0;
  ibv_device** const list = verbs().get_device_list(&count);
  const std::unique_ptr<ibv_device*, void (*)(ibv_device**)> owner(list, verbs().free_device_list);
  if (list == nullptr || count == 0) {
    return error(StatusCode::kUnavailable,
                 "no RDMA device: ibv_get_device_list found none; load a driver or use tcp");
  }
  std::vector<std::string> names;
  names.reserve(static_cast<size_t>(count));
  for (int i = 0; i < count; ++i) names.emplace_back(verbs().get_device_name(list[i]));
  TERRACE_ASSIGN_OR_RETURN(const std::vector<RdmaPortChoice> choices,
                           choose_ports_here(options, names));
  std::vector<std::unique_ptr<RdmaDevice>> out;
  Status first_problem;
  bool any_active = false;
  for (const RdmaPortChoice& choice : choices) {
    RdmaPortReport line = report_of(choice);
    if (choice.use != RdmaPortUse::none) {
      auto opened = std::unique_ptr<RdmaDevice>(new RdmaDevice(options, loop, sink));
      Status status =
          opened->open(list[std::ranges::find(names, choice.port.device) - names.begin()], choice);
      if (!status.ok() && choice.named) return status;
      if (status.ok()) {
        status = opened->check_active();
        opened->describe(&line);
        out.push_back(std::move(opened));
      }
      line.used = true;
      line.active = status.ok();
      if (!status.ok()) line.text += "; " + status.message();
      any_active = any_active || status.ok();
      first_problem.update(status);
    }
    if (report != nullptr) report->push_back(std::move(line));
  }
  if (!any_active) return first_problem;
  return out;
}

Status RdmaDevice::open(ibv_device* device, const RdmaPortChoice& choice) {
  name_ = choice.port.name();
  port_number_ = choice.port.number;
  spare_ = choice.use == RdmaPortUse::spare;
  rail_ = choice.rail;
  context_.reset(verbs().open_device(device));
  if (!context_) return verbs_error(errno, "opening RDMA device " + name_);
  ibv_port_attr attributes{};
  int failed = verbs().query_device(context_.get(), &limits_);
  if (failed == 0) failed = query_port(context_.get(), port_number_, &attributes);
  if (failed != 0) return verbs_error(failed, "querying RDMA device " + name_);
  if (options_.partition_index >= std::max<uint32_t>(attributes.pkey_tbl_len, 1)) {
    return error(StatusCode::kUnavailable,
                 "rdma_partition_index=" + std::to_string(options_.partition_index) +
                     ": RDMA port " + name_ + " has " + std::to_string(attributes.pkey_tbl_len) +
                     " partition keys; choose a lower index");
  }
  ethernet_ = attributes.link_layer == IBV_LINK_LAYER_ETHERNET;
  read_link();
  TERRACE_RETURN_IF_ERROR(create_queues());
  if (options_.relaxed_ordering) try_relaxed_ordering();
  return ok_status();
}

Status RdmaDevice::create_queues() {
  domain_.reset(verbs().alloc_pd(context_.get()));
  channel_.reset(verbs().create_comp_channel(context_.get()));
  if (!domain_ || !channel_) return verbs_error(errno, "setting up RDMA device " + name_);
  const int completions = std::min<int>(kCompletionsAtFirst, limits_.max_cqe);
  cq_.reset(verbs().create_cq(context_.get(), completions, nullptr, channel_.get(), 0));
  ibv_srq_init_attr receives{};
  // Half of the completion queue stays for the queue pairs.
  frames_max_ = std::min(options_.receive_buffers_max,
                         static_cast<uint32_t>(std::min(limits_.max_srq_wr, limits_.max_cqe / 2)));
  receives.attr.max_wr = frames_max_;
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

/// Completions still follow the data of their requests. Frames keep the strict order.
void RdmaDevice::try_relaxed_ordering() {
  StatusOr<AlignedBuffer> page = AlignedBuffer::allocate(4 * kKiB);
  const int access = rights_of(RdmaAccess::peers) | IBV_ACCESS_RELAXED_ORDERING;
  if (page.ok() && register_with_flags(page->span(), access).ok()) {
    data_access_ = IBV_ACCESS_RELAXED_ORDERING;
  }
}

void RdmaDevice::describe(RdmaPortReport* report) const {
  const uint32_t completions = static_cast<uint32_t>(limits_.max_cqe);
  const uint32_t by_completions = std::max(completions / (kRdmaPathCompletions + kRdmaPathFrames),
                                           (completions - frames_max_) / kRdmaPathCompletions);
  report->peers_max =
      std::min({options_.peers_max, by_completions, static_cast<uint32_t>(limits_.max_qp / 2)});
  report->strict = strict();
  const Link now = link();
  if (!now.status.ok()) return;
  report->text += "; " + network_of(pairing_port()) + ", GID " +
                  std::to_string(now.address.gid_index) + ", MTU " + std::to_string(128 << now.mtu);
}

/// New queue pairs use the new address. A port without any GID is down until the event of its next.
void RdmaDevice::read_link() {
  Link next = link();
  ibv_port_attr attributes{};
  if (query_port(context_.get(), port_number_, &attributes) != 0 ||
      attributes.state != IBV_PORT_ACTIVE) {
    next.status = error(StatusCode::kUnavailable, "RDMA port " + name_ + " is not active");
  } else {
    const StatusOr<RdmaAddress> found =
        read_rdma_address(context_.get(), port_number_, attributes, options_.gid_index, name_);
    next.status = found.status();
    if (found.ok()) next.address = *found;
    next.mtu = static_cast<uint8_t>(attributes.active_mtu);
    if (options_.mtu != 0) next.mtu = std::min(next.mtu, mtu_enum(options_.mtu));
  }
  const std::lock_guard lock(link_mutex_);
  link_ = std::move(next);
}

RdmaDevice::Link RdmaDevice::link() const {
  const std::lock_guard lock(link_mutex_);
  return link_;
}

Status RdmaDevice::check_active() const {
  return link().status;
}

PairingPort RdmaDevice::pairing_port() const {
  const Link now = link();
  PairingPort out{.ethernet = ethernet_,
                  .spare = spare_,
                  .rail = rail_,
                  .active = now.status.ok(),
                  .subnet_bits = now.address.subnet_bits};
  std::memcpy(out.gid.data(), now.address.gid.raw, out.gid.size());
  return out;
}

ibv_ah_attr RdmaDevice::route_to(const RdmaPathEndpoint& to) const {
  ibv_ah_attr out{};
  out.port_num = port_number_;
  out.dlid = to.lid;
  out.sl = static_cast<uint8_t>(options_.service_level);
  if (!ethernet_) return out;
  out.is_global = 1;
  std::memcpy(out.grh.dgid.raw, to.gid.data(), to.gid.size());
  out.grh.sgid_index = link().address.gid_index;
  out.grh.hop_limit = 64;
  out.grh.traffic_class = static_cast<uint8_t>(options_.traffic_class);
  return out;
}

/// Creating an address handle makes the kernel resolve the route, as connecting a queue pair does.
int RdmaDevice::resolve(const RdmaPathEndpoint& to) const {
  ibv_ah_attr way = route_to(to);
  const VerbsAddress found(verbs().create_ah(domain_.get(), &way));
  return found ? 0 : std::max(errno, 1);
}

RdmaPathEndpoint RdmaDevice::endpoint() const {
  const Link now = link();
  RdmaPathEndpoint out;
  std::memcpy(out.gid.data(), now.address.gid.raw, out.gid.size());
  out.lid = now.address.lid;
  out.ethernet = ethernet_;
  out.spare = spare_;
  out.rail = rail_;
  out.mtu = now.mtu;
  out.reads_max = static_cast<uint8_t>(std::clamp(limits_.max_qp_rd_atom, 1, 16));
  return out;
}

StatusOr<std::unique_ptr<RdmaKeys>> RdmaDevice::register_memory(std::span<std::byte> memory,
                                                                RdmaAccess access) const {
  TERRACE_ASSIGN_OR_RETURN(VerbsMemory registered,
                           register_with_flags(memory, rights_of(access) | data_access_));
  return std::unique_ptr<RdmaKeys>(std::make_unique<RegisteredKeys>(std::move(registered)));
}

StatusOr<std::unique_ptr<RdmaKeys>> RdmaDevice::register_dmabuf(int dmabuf, uint64_t offset,
                                                                std::span<std::byte> addresses,
                                                                RdmaAccess access) const {
  VerbsMemory registered(verbs().reg_dmabuf_mr(domain_.get(), offset, addresses.size(),
                                               reinterpret_cast<uint64_t>(addresses.data()), dmabuf,
                                               rights_of(access) | data_access_));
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
  const uint32_t target = std::min(frames_wanted_ + frames, frames_max_);
  const uint32_t wanted =
      cq_reserved_ + drain_.completions() + completions + std::max(target, frames_posted_);
  const auto have = static_cast<uint32_t>(cq_.get()->cqe);
  if (wanted > have) {
    const uint32_t next =
        std::min(std::max(wanted, 2 * have), static_cast<uint32_t>(limits_.max_cqe));
    if (wanted > next || verbs().resize_cq(cq_.get(), static_cast<int>(next)) != 0) {
      return error(StatusCode::kResourceExhausted,
                   "too many peers for the completion queue of " + name_ + ", which has at most " +
                       std::to_string(limits_.max_cqe) + " entries; use more nodes, or tcp");
    }
  }
  while (frames_posted_ + free_buffers_.size() < target) TERRACE_RETURN_IF_ERROR(add_chunk());
  cq_reserved_ += completions;
  frames_wanted_ += frames;
  while (frames_posted_ < target && !free_buffers_.empty()) {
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

void RdmaDevice::retire(VerbsQueuePair queue_pair, uint32_t requests) {
  if (closing_) return;  // the buffers end with the device
  drain_.add(std::move(queue_pair), requests, loop_->now());
  if (drain_.wants_poll()) schedule_poll();
}

void RdmaDevice::tick() {
  drain_.tick(loop_->now());
  if (drain_.wants_poll() && !closing_) schedule_poll();
}

size_t RdmaDevice::buffers() const {
  return chunks_.size() * kChunkFrames;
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
    if (type == IBV_EVENT_QP_LAST_WQE_REACHED) {
      drain_.last_receive_reported(event.element.qp);
      schedule_poll();
    }
    verbs().ack_async_event(&event);
    if (type == IBV_EVENT_DEVICE_FATAL || (type == IBV_EVENT_PORT_ERR && this_port)) {
      const Status why = error(StatusCode::kUnavailable,
                               "RDMA port " + name_ + ": " + verbs().event_type_str(type));
      {
        const std::lock_guard lock(link_mutex_);
        link_.status = why;
      }
      sink_->port_lost(this, why);
    }
    const bool changed = type == IBV_EVENT_GID_CHANGE || type == IBV_EVENT_LID_CHANGE ||
                         type == IBV_EVENT_PORT_ACTIVE;
    if (changed && this_port) read_link();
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
    for (int i = 0; i < n; ++i) bytes += dispatch(completions[i]);
    drain_.polled(static_cast<size_t>(std::max(n, 0)), static_cast<size_t>(cq_.get()->cqe));
    if (n <= 0) break;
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
  if (frames_posted_ < frames_target()) {
    post_receive(buffer);
  } else {
    free_buffers_.push_back(buffer);
  }
  return bytes;
}
}  // namespace terrace
