#include "tests/rdma/simulated_cards.h"

#include <sys/eventfd.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <cstdio>
#include <cstring>
#include <deque>
#include <map>
#include <mutex>
#include <optional>
#include <set>
#include <utility>
#include <vector>

#include "base/check.h"
#include "base/system/memory_file.h"
#include "transport/rdma/verbs.h"

namespace terrace::simulated_cards {
namespace {

struct Card : ibv_device {
  uint16_t lid = 0;
  Faults faults;
  Counts counts;
};
struct Context : ibv_context {
  std::deque<ibv_async_event> events;
};
struct Cq : ibv_cq {
  std::deque<ibv_wc> entries;
  bool armed = false;
};
struct Srq : ibv_srq {
  std::deque<std::pair<uint64_t, ibv_sge>> buffers;
};
struct Mr : ibv_mr {
  int access;
  void* mapping;  // of a dmabuf
};
struct Request {
  ibv_send_wr wr;
  std::vector<ibv_sge> pieces;
  std::vector<std::byte> inlined;
};
struct Qp : ibv_qp {
  uint32_t peer = 0;
  std::deque<Request> sends;
  std::deque<uint64_t> receives;
  std::vector<ibv_wc> held;  // receives that the card has not completed yet
  bool owes_report = false;
};

struct Fabric {
  std::mutex mutex;  // guards all objects of this file
  std::vector<Card> cards;
  std::set<Context*> contexts;
  std::map<uint32_t, Qp*> queue_pairs;
  std::map<uint32_t, Mr*> keys;
  uint32_t next_number = 1;
};
Fabric& fabric() {
  static auto* const only = new Fabric;
  return *only;
}
Card& card_of(const ibv_context* context) {
  return *static_cast<Card*>(context->device);
}

void complete(ibv_cq* to, const ibv_wc& entry) {
  Cq* const cq = static_cast<Cq*>(to);
  TERRACE_CHECK(std::ssize(cq->entries) < cq->cqe);
  cq->entries.push_back(entry);
  if (std::exchange(cq->armed, false)) ::eventfd_write(cq->channel->fd, 1);
}

ibv_wc completion(const Qp* qp, uint64_t id, ibv_wc_status status) {
  ibv_wc out{};
  out.wr_id = id;
  out.status = status;
  out.qp_num = qp->qp_num;
  return out;
}

void report(ibv_context* context, const ibv_async_event& event) {
  static_cast<Context*>(context)->events.push_back(event);
  ::eventfd_write(context->async_fd, 1);
}

void set_down(Card* card, bool down) {
  if (std::exchange(card->faults.down, down) == down) return;
  for (Context* const context : fabric().contexts) {
    if (context->device != card) continue;
    report(context, {{.port_num = 1}, down ? IBV_EVENT_PORT_ERR : IBV_EVENT_PORT_ACTIVE});
  }
}

uint64_t buffers_of(const Qp* qp) {
  if (qp->srq == nullptr) return 0;
  uint64_t count = qp->held.size();
  for (const ibv_wc& each : static_cast<Cq*>(qp->recv_cq)->entries) {
    if (each.qp_num == qp->qp_num && each.opcode == IBV_WC_RECV) ++count;
  }
  return count;
}

void stop(Qp* qp) {
  if (std::exchange(qp->state, IBV_QPS_ERR) == IBV_QPS_ERR) return;
  Card& card = card_of(qp->context);
  card.counts.buffers_at_stops += buffers_of(qp);
  qp->owes_report = qp->srq != nullptr && !card.faults.reports_no_last_receive;
  for (ibv_wc& each : qp->held) each.status = IBV_WC_WR_FLUSH_ERR;
  for (const uint64_t id : std::exchange(qp->receives, {})) {
    qp->held.push_back(completion(qp, id, IBV_WC_WR_FLUSH_ERR));
  }
}

/// Where the card finds these bytes. Null: their key does not allow the access.
std::byte* translate(const Qp* qp, const ibv_sge& bytes, int access) {
  const auto found = fabric().keys.find(bytes.lkey);
  if (found == fabric().keys.end()) return nullptr;
  const Mr& mr = *found->second;
  const uint64_t offset = bytes.addr - reinterpret_cast<uint64_t>(mr.addr);
  if (mr.pd != qp->pd || (mr.access & access) != access) return nullptr;
  if (offset > mr.length || bytes.length > mr.length - offset) return nullptr;
  if (mr.mapping != nullptr) card_of(qp->context).counts.dmabuf_bytes += bytes.length;
  return static_cast<std::byte*>(mr.mapping != nullptr ? mr.mapping : mr.addr) + offset;
}

bool copy_pieces(const Qp* qp, const Request& request, std::byte* remote) {
  std::ranges::copy(request.inlined, remote);
  const bool reads = request.wr.opcode == IBV_WR_RDMA_READ;
  for (const ibv_sge& piece : request.pieces) {
    std::byte* const local = translate(qp, piece, reads ? IBV_ACCESS_LOCAL_WRITE : 0);
    if (local == nullptr) return false;
    std::memcpy(reads ? local : remote, reads ? remote : local, piece.length);
    remote += piece.length;
  }
  return true;
}

void count_bytes(Card* card, uint64_t bytes) {
  card->counts.bytes += bytes;
  uint64_t& left = card->faults.down_after_bytes;
  if (left > 0 && left <= bytes) set_down(card, true);
  left -= std::min(left, bytes);
}

/// Nullopt: the request waits until its receiver is ready.
std::optional<ibv_wc_status> execute(Qp* qp, const Request& request) {
  if (qp->state == IBV_QPS_ERR) return IBV_WC_WR_FLUSH_ERR;
  if (!fabric().queue_pairs.contains(qp->peer)) return IBV_WC_RETRY_EXC_ERR;
  Qp* const to = fabric().queue_pairs.at(qp->peer);
  Card &here = card_of(qp->context), &there = card_of(to->context);
  if (to->state == IBV_QPS_ERR || here.faults.down || there.faults.down)
    return IBV_WC_RETRY_EXC_ERR;
  if (here.faults.drops_packets || there.faults.drops_packets) return IBV_WC_RETRY_EXC_ERR;
  if (to->peer != qp->qp_num) return std::nullopt;
  const ibv_send_wr& wr = request.wr;
  ibv_wc received = completion(to, 0, IBV_WC_SUCCESS);
  uint32_t& bytes = received.byte_len = static_cast<uint32_t>(request.inlined.size());
  for (const ibv_sge& piece : request.pieces) bytes += piece.length;
  if (wr.opcode == IBV_WR_SEND) {
    auto& buffers = static_cast<Srq*>(to->srq)->buffers;
    if (buffers.empty()) return std::nullopt;
    std::byte* const into = translate(to, buffers.front().second, IBV_ACCESS_LOCAL_WRITE);
    TERRACE_CHECK(into != nullptr && bytes <= buffers.front().second.length);
    if (!copy_pieces(qp, request, into)) return IBV_WC_LOC_PROT_ERR;
    received.wr_id = buffers.front().first;
    received.opcode = IBV_WC_RECV;
    to->held.push_back(received);
    buffers.pop_front();
    --there.counts.posted_buffers;
    return IBV_WC_SUCCESS;
  }
  if (wr.opcode == IBV_WR_RDMA_WRITE_WITH_IMM && to->receives.empty()) return std::nullopt;
  if (bytes > 0) {
    const int access =
        wr.opcode == IBV_WR_RDMA_READ ? IBV_ACCESS_REMOTE_READ : IBV_ACCESS_REMOTE_WRITE;
    std::byte* const remote =
        translate(to, {wr.wr.rdma.remote_addr, bytes, wr.wr.rdma.rkey}, access);
    if (remote == nullptr) return IBV_WC_REM_ACCESS_ERR;
    if (!copy_pieces(qp, request, remote)) return IBV_WC_LOC_PROT_ERR;
    count_bytes(&here, bytes);
    if (&there != &here) count_bytes(&there, bytes);
  }
  if (wr.opcode == IBV_WR_RDMA_WRITE_WITH_IMM) {
    received.wr_id = to->receives.front();
    received.opcode = IBV_WC_RECV_RDMA_WITH_IMM;
    received.imm_data = wr.imm_data;
    to->held.push_back(received);
    to->receives.pop_front();
  }
  return IBV_WC_SUCCESS;
}

/// Does all work that can be done now.
void transmit() {
  for (const auto& [number, qp] : fabric().queue_pairs) {
    for (; !qp->sends.empty(); qp->sends.pop_front()) {
      const ibv_send_wr& wr = qp->sends.front().wr;
      const std::optional<ibv_wc_status> status = execute(qp, qp->sends.front());
      if (!status) break;
      if (*status != IBV_WC_SUCCESS) stop(qp);
      if (*status != IBV_WC_SUCCESS || (wr.send_flags & IBV_SEND_SIGNALED) != 0) {
        complete(qp->send_cq, completion(qp, wr.wr_id, *status));
      }
    }
  }
  for (const auto& [number, qp] : fabric().queue_pairs) {
    if (card_of(qp->context).faults.holds_receives) continue;
    for (const ibv_wc& each : std::exchange(qp->held, {})) complete(qp->recv_cq, each);
    if (std::exchange(qp->owes_report, false)) {
      report(qp->context, {{.qp = qp}, IBV_EVENT_QP_LAST_WQE_REACHED});
    }
  }
}

/// Sets a function of the library to `Body`, a lambda without captures, under the lock.
template <class Body, class Result, class... Arguments>
void define(Result (**function)(Arguments...), Body /*body*/) {
  *function = [](Arguments... arguments) -> Result {
    const std::lock_guard lock(fabric().mutex);
    return Body()(arguments...);
  };
}

template <class Object>
int destroy(Object* object) {
  delete object;
  return 0;
}

void define_data_path(ibv_context_ops* ops) {
  define(&ops->poll_cq, [](ibv_cq* cq, int most, ibv_wc* out) {
    auto& entries = static_cast<Cq*>(cq)->entries;
    int count = 0;
    for (; count < most && !entries.empty(); entries.pop_front()) out[count++] = entries.front();
    return count;
  });
  define(&ops->req_notify_cq, [](ibv_cq* cq, int) {
    static_cast<Cq*>(cq)->armed = true;
    return 0;
  });
  define(&ops->post_send, [](ibv_qp* qp, ibv_send_wr* wr, ibv_send_wr**) {
    Request request{*wr, {wr->sg_list, wr->sg_list + wr->num_sge}, {}};
    if ((wr->send_flags & IBV_SEND_INLINE) != 0) {
      for (const ibv_sge& piece : std::exchange(request.pieces, {})) {
        // NOLINTNEXTLINE(performance-no-int-to-ptr): verbs has addresses as numbers
        const auto* const from = reinterpret_cast<const std::byte*>(piece.addr);
        request.inlined.insert(request.inlined.end(), from, from + piece.length);
      }
    }
    static_cast<Qp*>(qp)->sends.push_back(std::move(request));
    transmit();
    return 0;
  });
  define(&ops->post_recv, [](ibv_qp* qp, ibv_recv_wr* wr, ibv_recv_wr**) {
    auto& receives = static_cast<Qp*>(qp)->receives;
    receives.push_back(wr->wr_id);
    if (receives.size() == 1) transmit();
    return 0;
  });
  define(&ops->post_srq_recv, [](ibv_srq* srq, ibv_recv_wr* wr, ibv_recv_wr**) {
    auto& buffers = static_cast<Srq*>(srq)->buffers;
    buffers.emplace_back(wr->wr_id, *wr->sg_list);
    ++card_of(srq->context).counts.posted_buffers;
    if (buffers.size() == 1) transmit();
    return 0;
  });
}

void define_devices(Verbs* v) {
  define(&v->get_device_list, [](int* count) {
    auto** const list = new ibv_device*[fabric().cards.size()];
    *count = 0;
    for (Card& card : fabric().cards) list[(*count)++] = &card;
    return list;
  });
  v->free_device_list = [](ibv_device** list) { delete[] list; };
  v->get_device_name = [](ibv_device* device) -> const char* { return device->name; };
  define(&v->open_device, [](ibv_device* device) {
    auto* const context = new Context{};
    context->device = device;
    context->async_fd = ::eventfd(0, EFD_CLOEXEC);
    define_data_path(&context->ops);
    fabric().contexts.insert(context);
    return context;
  });
  define(&v->close_device, [](ibv_context* context) {
    ::close(context->async_fd);
    fabric().contexts.erase(static_cast<Context*>(context));
    return destroy(static_cast<Context*>(context));
  });
  define(&v->get_async_event, [](ibv_context* context, ibv_async_event* out) {
    auto& events = static_cast<Context*>(context)->events;
    if (eventfd_t count = 0; events.size() <= 1) ::eventfd_read(context->async_fd, &count);
    if (events.empty()) return -1;
    *out = events.front();
    events.pop_front();
    return 0;
  });
  v->ack_async_event = [](ibv_async_event*) {};
  v->event_type_str = [](ibv_event_type) { return "a simulated event"; };
  v->wc_status_str = [](ibv_wc_status) { return "a simulated failure"; };
}

void define_ports(Verbs* v) {
  v->query_device = [](ibv_context*, ibv_device_attr* out) {
    out->max_qp = 131072;
    out->max_sge = 30;
    out->max_cqe = 4194303;
    out->max_qp_rd_atom = out->max_qp_init_rd_atom = 16;
    out->max_srq_wr = 32767;
    return 0;
  };
  define(&v->query_port, [](ibv_context* context, uint8_t, _compat_ibv_port_attr* attributes) {
    auto* const out = reinterpret_cast<ibv_port_attr*>(attributes);
    out->state = card_of(context).faults.down ? IBV_PORT_DOWN : IBV_PORT_ACTIVE;
    out->active_mtu = IBV_MTU_4096;
    out->gid_tbl_len = 1;
    out->lid = card_of(context).lid;
    out->link_layer = IBV_LINK_LAYER_INFINIBAND;
    return 0;
  });
  v->query_gid = [](ibv_context* context, uint8_t, int, ibv_gid* out) {
    *out = {{0xFE, 0x80}};
    out->raw[15] = static_cast<uint8_t>(card_of(context).lid);
    return 0;
  };
  v->query_gid_ex = [](ibv_context*, uint32_t, uint32_t, ibv_gid_entry*, uint32_t, size_t) {
    return 0;
  };
  v->create_ah = [](ibv_pd*, ibv_ah_attr*) { return new ibv_ah{}; };
  v->destroy_ah = destroy;
}

Mr* add_memory(ibv_pd* pd, void* address, size_t bytes, int access, void* mapping) {
  const uint32_t key = fabric().next_number++;
  return fabric().keys[key] =
             new Mr{{pd->context, pd, address, bytes, 0, key, key}, access, mapping};
}

void define_memory(Verbs* v) {
  v->alloc_pd = [](ibv_context* context) { return new ibv_pd{context, 0}; };
  v->dealloc_pd = destroy;
  define(&v->reg_mr, [](ibv_pd* pd, void* address, size_t bytes, int access) -> Mr* {
    const auto page = static_cast<uintptr_t>(::getpagesize());
    char* const first = static_cast<char*>(address) - reinterpret_cast<uintptr_t>(address) % page;
    // Without nvidia-peermem, a card registers only what a CPU can read.
    if (::madvise(first, 1, MADV_POPULATE_READ) != 0) return nullptr;
    return add_memory(pd, address, bytes, access, nullptr);
  });
  define(
      &v->reg_dmabuf_mr,
      [](ibv_pd* pd, uint64_t offset, size_t bytes, uint64_t address, int file, int access) -> Mr* {
        const int flags = card_of(pd->context).faults.misses_dmabufs ? MAP_PRIVATE : MAP_SHARED;
        void* const mapping =
            ::mmap(nullptr, bytes, PROT_READ | PROT_WRITE, flags, file, static_cast<off_t>(offset));
        if (mapping == MAP_FAILED) return nullptr;
        // NOLINTNEXTLINE(performance-no-int-to-ptr): verbs has addresses as numbers
        return add_memory(pd, reinterpret_cast<void*>(address), bytes, access, mapping);
      });
  define(&v->dereg_mr, [](ibv_mr* memory) {
    Mr* const mr = static_cast<Mr*>(memory);
    if (mr->mapping != nullptr) ::munmap(mr->mapping, mr->length);
    fabric().keys.erase(mr->lkey);
    return destroy(mr);
  });
}

void define_queues(Verbs* v) {
  v->create_comp_channel = [](ibv_context* context) {
    return new ibv_comp_channel{context, ::eventfd(0, EFD_CLOEXEC), 0};
  };
  v->destroy_comp_channel = [](ibv_comp_channel* channel) {
    ::close(channel->fd);
    return destroy(channel);
  };
  define(&v->create_cq, [](ibv_context*, int size, void*, ibv_comp_channel* channel, int) {
    auto* const cq = new Cq{};
    cq->context = channel->context;
    cq->channel = channel;
    cq->cqe = size;
    return cq;
  });
  define(&v->resize_cq, [](ibv_cq* cq, int size) {
    cq->cqe = size;
    return 0;
  });
  define(&v->destroy_cq, [](ibv_cq* cq) { return destroy(static_cast<Cq*>(cq)); });
  v->get_cq_event = [](ibv_comp_channel* channel, ibv_cq**, void**) {
    eventfd_t count = 0;
    return ::eventfd_read(channel->fd, &count);
  };
  v->ack_cq_events = [](ibv_cq*, unsigned) {};
  define(&v->create_srq, [](ibv_pd* pd, ibv_srq_init_attr*) {
    auto* const srq = new Srq{};
    srq->context = pd->context;
    return srq;
  });
  define(&v->destroy_srq, [](ibv_srq* srq) {
    for (const auto& [number, qp] : fabric().queue_pairs) TERRACE_CHECK(qp->srq != srq);
    card_of(srq->context).counts.posted_buffers -= static_cast<Srq*>(srq)->buffers.size();
    return destroy(static_cast<Srq*>(srq));
  });
}

void define_queue_pairs(Verbs* v) {
  define(&v->create_qp, [](ibv_pd* pd, ibv_qp_init_attr* wanted) {
    auto* const qp = new Qp{};
    qp->context = pd->context;
    qp->pd = pd;
    qp->send_cq = wanted->send_cq;
    qp->recv_cq = wanted->recv_cq;
    qp->srq = wanted->srq;
    qp->qp_num = fabric().next_number++;
    ++card_of(qp->context).counts.queue_pairs;
    return fabric().queue_pairs[qp->qp_num] = qp;
  });
  define(&v->modify_qp, [](ibv_qp* qp, ibv_qp_attr* to, int mask) {
    if ((mask & IBV_QP_DEST_QPN) != 0) static_cast<Qp*>(qp)->peer = to->dest_qp_num;
    if (to->qp_state == IBV_QPS_ERR) stop(static_cast<Qp*>(qp));
    qp->state = to->qp_state;
    transmit();
    return 0;
  });
  define(&v->destroy_qp, [](ibv_qp* queue_pair) {
    Qp* const qp = static_cast<Qp*>(queue_pair);
    stop(qp);
    Counts& counts = card_of(qp->context).counts;
    counts.lost_buffers += buffers_of(qp);
    --counts.queue_pairs;
    std::erase_if(static_cast<Cq*>(qp->recv_cq)->entries,
                  [qp](const ibv_wc& each) { return each.qp_num == qp->qp_num; });
    std::erase_if(static_cast<Context*>(qp->context)->events, [qp](const ibv_async_event& each) {
      return each.event_type == IBV_EVENT_QP_LAST_WQE_REACHED && each.element.qp == qp;
    });
    fabric().queue_pairs.erase(qp->qp_num);
    transmit();
    return destroy(qp);
  });
}
}  // namespace

void install(size_t cards) {
  const std::lock_guard lock(fabric().mutex);
  TERRACE_CHECK(fabric().contexts.empty());
  fabric().cards.assign(cards, Card{});
  for (size_t i = 0; i < cards; ++i) {
    Card& card = fabric().cards[i];
    (void)std::snprintf(card.name, sizeof(card.name), "card%zu", i);
    card.lid = static_cast<uint16_t>(i + 1);
  }
  Verbs all;
  for (const auto part :
       {define_devices, define_ports, define_memory, define_queues, define_queue_pairs})
    part(&all);
  system_verbs() = all;
}

void set(size_t card, const Faults& faults) {
  const std::lock_guard lock(fabric().mutex);
  set_down(&fabric().cards.at(card), faults.down);
  fabric().cards[card].faults = faults;
  transmit();
}

Counts counts(size_t card) {
  const std::lock_guard lock(fabric().mutex);
  return fabric().cards.at(card).counts;
}
}  // namespace terrace::simulated_cards
