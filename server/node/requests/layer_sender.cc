#include "server/node/requests/layer_sender.h"

#include <algorithm>

#include "base/gathered.h"
#include "base/limits.h"
#include "base/system/crc32c.h"
#include "proto/delivery_writer.h"
#include "storage/format/unit_crcs.h"

namespace terrace {
namespace {

constexpr uint64_t kFirstWindowBytes = kMiB;
// Of a frame with several slots. A frame with parts of several layers is small, because the first
// of them is ready only when the whole frame has arrived.
constexpr uint64_t kCombinedBytesMax = 128 * kKiB;
constexpr uint64_t kOneSectionBytesMax = 512 * kKiB;  // all of the same section, in several objects
constexpr uint64_t kAheadBytesMax = 2 * kMiB;
constexpr Nanos kRetryPeriod = milliseconds(1);

uint32_t crc_of_runs(std::span<const iovec> from, uint64_t skip, uint64_t bytes, uint32_t crc) {
  for_each_run(from, skip, bytes, [&crc](const iovec& run) {
    crc = crc32c({static_cast<const std::byte*>(run.iov_base), run.iov_len}, crc);
  });
  return crc;
}

/// Sets the CRC of each unit that a delivery touches: the stored CRC for a whole unit, else that of
/// the touched part. `buffer` has whole units, and the delivery's bytes follow its first `skip`
/// bytes.
void set_crcs(LayerSender::Item* item, const ReadBuffer& buffer, uint64_t skip,
              Delivery* delivery) {
  const ObjectHeader& header = item->reader.header();
  const uint32_t section = delivery->section;
  const uint64_t last = delivery->offset + delivery->bytes;
  delivery->crcs.resize(0);
  for (uint64_t begin = delivery->offset; begin < last;) {
    const auto unit = static_cast<uint32_t>(begin / kCrcUnitBytes);
    const auto in_unit = static_cast<uint32_t>(begin % kCrcUnitBytes);
    const uint64_t whole = unit_bytes(header.sections[section].bytes, unit);
    const uint64_t bytes = std::min(whole - in_unit, last - begin);
    const uint64_t in_object = item->reader.layout().first_unit(section) + unit;
    uint32_t crc = header.unit_crcs[in_object];
    if (bytes < whole) {
      const std::span<const iovec> units = buffer.pieces();
      const uint64_t at = skip + begin - delivery->offset;
      const uint32_t part = crc_of_runs(units, at, bytes, 0);
      // A new CRC would match bytes that were damaged in DRAM. So a damaged unit gets a wrong one.
      if (!buffer.just_verified() && std::exchange(item->checked_unit, in_object) != in_object) {
        const uint32_t before =
            crc_of_runs(units, at - in_unit, in_unit, unit_crc_seed(item->key, section, unit));
        item->damaged = crc != crc_of_runs(units, at + bytes, whole - in_unit - bytes,
                                           crc32c_join(before, part, bytes));
      }
      crc = crc32c_join(unit_crc_seed(item->key, section, unit, in_unit), part, bytes);
      if (item->damaged) crc = ~crc;
    }
    delivery->crcs.push_back(crc);
    begin += bytes;
  }
}

/// Appends the deliveries of the piece: one for each section, or MiB of it. `buffer` has its units.
void add_deliveries(LayerSender::Item* item, const Piece& piece, const ReadBuffer& buffer,
                    DeliveryWriter* out) {
  const ObjectHeader& header = item->reader.header();
  Delivery next{piece.item, piece.section, piece.offset, piece.object_offset, 0, buffer.tier(), {}};
  for (uint32_t done = 0; done < piece.bytes; done += next.bytes) {
    const uint64_t rest = header.sections[next.section].bytes - next.offset;
    const uint64_t in_unit = next.offset % kCrcUnitBytes;
    next.bytes = static_cast<uint32_t>(
        std::min({rest, uint64_t{piece.bytes - done}, kFramePayloadBytesMax - in_unit}));
    if (in_unit == 0 && (next.bytes == rest || next.bytes % kCrcUnitBytes == 0)) {
      const uint64_t first =
          item->reader.layout().first_unit(next.section) + next.offset / kCrcUnitBytes;
      out->add(next, std::span(header.unit_crcs).subspan(first, units_of(next.bytes)));
    } else {
      set_crcs(item, buffer, piece.offset % kCrcUnitBytes + done, &next);
      out->add(next, {next.crcs.begin(), next.crcs.end()});
    }
    next.object_offset += next.bytes;
    next.offset = next.bytes == rest ? 0 : next.offset + next.bytes;
    if (next.bytes == rest) ++next.section;
  }
}

template <class Slots>
uint64_t bytes_of(const Slots& slots) {
  uint64_t bytes = 0;
  for (const auto* slot : slots) bytes += slot->piece.bytes;
  return bytes;
}

/// A small window lets the first layer overtake the others, but takes round trips to grow.
uint64_t first_window(DeliveryOrder order, uint64_t full) {
  return order == DeliveryOrder::by_object ? full : std::min(kFirstWindowBytes, full);
}

/// Two frames fit into the window, so that the next is ready when one ends. Four fit into the send
/// queue with their heads, so that an I/O thread gets several at once.
uint64_t frame_limit(PeerId peer, DeliveryOrder order, uint64_t asked, const NodeConfig& config) {
  if (kind_of(peer) != TransportKind::tcp || order != DeliveryOrder::by_object)
    return kFramePayloadBytesMax;
  const uint64_t of_queue = config.transports.tcp.send_queue_bytes_max / 4 - 1;
  return std::clamp<uint64_t>(
      std::min({asked, config.fetch_window_bytes / 2, of_queue}) / kMiB * kMiB,
      kFramePayloadBytesMax, kLongFrameBytesMax);
}
}  // namespace

LayerSender::LayerSender(NodeContext* context, const Session& session, OpPriority priority,
                         uint64_t tag, std::span<Item> items, DeliveryOrder order,
                         uint32_t frame_bytes)
    : context_(context),
      peer_(session.peer()),
      tag_(tag),
      items_(items),
      frame_bytes_max_(frame_limit(peer_, order, frame_bytes, *context->config)),
      pieces_(std::make_unique<DeliveryIterator>(items.size(), order)),
      window_(first_window(order, context->config->fetch_window_bytes)),
      flow_(context->pacer, priority, session.tenant(), session.peer(), [this] { pump(); }),
      retry_([this] { pump(); }) {}

LayerSender::~LayerSender() {
  TERRACE_CHECK(busy_ == 0);
  context_->loop->disarm(&retry_);
}

void LayerSender::start(std::function<void(uint32_t item)> whole, std::function<void()> queued,
                        Op* op) {
  whole_ = std::move(whole);
  queued_ = std::move(queued);
  op_ = op;
  pump();
}

void LayerSender::opened(uint32_t index) {
  const Item& item = items_[index];
  if (item.code == StatusCode::kOk) {
    const auto sections = static_cast<uint32_t>(item.reader.header().sections.size());
    pieces_->open(index, {&item.reader.layout(), sections, &item.map, item.reader.read_whole(),
                          frame_bytes_max_});
  } else {
    pieces_->open(index, {});
  }
  // Items that are opened on the same turn may share a frame.
  if (op_ != nullptr && !retry_.armed()) context_->loop->arm(&retry_, context_->loop->now());
}

void LayerSender::cancel() {
  if (cancelled_) return;
  cancelled_ = true;
  flow_.stop();
  for (const auto& slot : slots_) {
    if (!slot->frame.empty()) context_->transport->cancel(slot.get());
  }
  pump();
}

std::optional<DelayCause> LayerSender::waits_for() const {
  const bool has_next = !in_order_.empty() && in_order_.front()->state == Slot::State::ready;
  if (has_next && flow_.at_tenant_limit()) return DelayCause::tenant_limit;
  const auto is_writing = [](const auto& slot) { return slot->state == Slot::State::writing; };
  if (has_next || std::ranges::any_of(slots_, is_writing)) return DelayCause::link;
  return in_order_.empty() ? std::nullopt : std::optional(DelayCause::nvme);
}

void LayerSender::pump() {
  do {
    while (!cancelled_ && !exhausted_ && window_open()) {
      if (read_next(free_.back())) continue;
      exhausted_ = !pieces_->waits();
      break;
    }
    send_ready();
    // If nothing is left although there is more to read, all slots were of failed items.
  } while (!cancelled_ && !exhausted_ && !pieces_->waits() && busy_ == 0 && in_order_.empty());
  finish_when_idle();
}

/// Whether another slot may read. Then free_ is not empty.
bool LayerSender::window_open() {
  if (window_used_ >= window_) return false;
  if (free_.empty() && slots_.size() < kSlotsMax) {
    slots_.push_back(std::make_unique<Slot>(this));
    free_.push_back(slots_.back().get());
  }
  return !free_.empty();
}

/// While the next object is still on its way from a device, later layers of earlier objects keep
/// the link busy. Only a few are in flight, so that they delay the first layer little.
bool LayerSender::next_piece(Piece* piece) {
  return pieces_->next(piece) || (window_used_ < kAheadBytesMax && pieces_->next_ahead(piece));
}

/// False: there is nothing to read now.
bool LayerSender::read_next(Slot* slot) {
  while (next_piece(&slot->piece)) {
    Item& item = items_[slot->piece.item];
    const Piece& piece = slot->piece;
    const bool here = context_->store->read_resident(
        &item.reader, piece.section, piece.first_unit(), piece.units, &slot->buffer);
    // A staging buffer holds no long piece, and a frame not any number of extents.
    const bool too_long =
        here ? piece.bytes > kFramePayloadBytesMax &&
                   slot->buffer.pieces().size() > kFramesFragmentsMax
             : item.reader.layout()
                       .run_of_units(piece.section, piece.first_unit(), piece.units)
                       .bytes > kFramePayloadBytesMax;
    if (too_long) {
      slot->buffer.release();
      pieces_->shorten(piece);
      continue;
    }
    if (!here) {
      const Status started = context_->store->read(&item.reader, piece.section, piece.first_unit(),
                                                   piece.units, &slot->buffer, slot);
      if (!started.ok()) {
        fail_item(piece.item, started.code());
        continue;
      }
      ++busy_;
    }
    free_.pop_back();
    slot->state = here ? Slot::State::ready : Slot::State::reading;
    window_used_ += piece.bytes;
    ++item.slots;
    in_order_.push_back(slot);
    return true;
  }
  return false;
}

void LayerSender::slot_done(Slot* slot, Status result) {
  --busy_;
  if (slot->state == Slot::State::reading) {
    if (!result.ok()) fail_item(slot->piece.item, result.code());
    slot->state = Slot::State::ready;
    grow_window(slot->piece.bytes);
    if (slot->piece.bytes < kCombinedBytesMax) {
      // Small reads that complete on the same turn may share a frame.
      if (!retry_.armed()) context_->loop->arm(&retry_, context_->loop->now());
      return;
    }
  } else {
    TERRACE_CHECK(slot->state == Slot::State::writing);
    // The frame was cancelled before its first byte was sent, so the client must not wait for it.
    const bool recalled = result.code() == StatusCode::kCancelled;
    if (recalled) --frames_;
    const std::vector<Slot*> frame = std::exchange(slot->frame, {});
    const uint64_t bytes = bytes_of(frame);
    flow_.completed(bytes);
    grow_window(bytes);
    for (Slot* sent : frame) {
      if (!result.ok() && !recalled) fail_item(sent->piece.item, result.code());
      if (recalled) tier_bytes_[static_cast<size_t>(sent->buffer.tier())] -= sent->piece.bytes;
      free_slot(sent);
      if (result.ok()) item_sent(sent->piece.item);
    }
  }
  pump();
}

void LayerSender::send_ready() {
  while (!in_order_.empty() && in_order_.front()->state == Slot::State::ready) {
    Slot* const first = in_order_.front();
    const std::span<Slot* const> frame = next_frame();
    if (!frame.empty()) {
      const size_t slots = frame.size();
      const uint64_t bytes = bytes_of(frame);
      if (!flow_.acquire(bytes)) return;  // pump() runs when the pacer lets this flow continue
      const Status sent =
          has_queue_room(bytes) ? send(frame) : Status(StatusCode::kResourceExhausted);
      if (sent.ok()) {
        in_order_.erase(in_order_.begin(), in_order_.begin() + static_cast<ptrdiff_t>(slots));
        continue;
      }
      flow_.refund(bytes);
      if (sent.code() == StatusCode::kResourceExhausted) {  // the client is slower than the node
        if (!flow_.wait_for_peer(bytes))
          context_->loop->arm(&retry_, context_->loop->now() + kRetryPeriod);
        return;
      }
      fail_item(first->piece.item, sent.code());
    }
    in_order_.pop_front();
    free_slot(first);
  }
}

/// The size up to which a frame may have both pieces, and those between them.
uint64_t LayerSender::shared_frame_bytes(const Piece& first, const Piece& last) const {
  if (pieces_->order() == DeliveryOrder::by_object) return frame_bytes_max_;
  const bool full_window = window_ == context_->config->fetch_window_bytes;
  if (first.section == last.section) {
    // The first layers stay in several frames, which travel on several connections at once.
    const bool one_connection = kind_of(peer_) == TransportKind::shm;
    return full_window && one_connection ? kFramePayloadBytesMax : kOneSectionBytesMax;
  }
  return first.ahead || last.ahead ? kOneSectionBytesMax : kCombinedBytesMax;
}

/// The next slot, and the slots after it as long as they are small: a frame of its own costs more
/// than the bytes of a small slot. Empty: the next slot's item has failed or the send is cancelled.
std::span<LayerSender::Slot* const> LayerSender::next_frame() {
  frame_.clear();
  uint64_t bytes = 0;
  size_t targets = 0;
  size_t pieces = 0;
  size_t deliveries = 0;
  for (Slot* slot : in_order_) {
    const bool wanted = !cancelled_ && items_[slot->piece.item].code == StatusCode::kOk;
    if (slot->state != Slot::State::ready || !wanted) break;
    bytes += slot->piece.bytes;
    targets += slot->piece.targets.size();
    pieces += slot->buffer.pieces().size();
    deliveries += slot->piece.sections;
    const bool fits = bytes <= shared_frame_bytes(in_order_.front()->piece, slot->piece) &&
                      deliveries <= sections_max_of(frame_bytes_max_) &&
                      std::max(targets, pieces) <= kFramesFragmentsMax;
    if (!frame_.empty() && !fits) break;
    frame_.push_back(slot);
  }
  return frame_;
}

/// False if the transport would refuse a long frame, which takes long to build.
bool LayerSender::has_queue_room(uint64_t bytes) const {
  return bytes <= kFramePayloadBytesMax ||
         context_->transport->queued_bytes(peer_) + bytes <=
             context_->config->transports.tcp.send_queue_bytes_max;
}

Status LayerSender::send(std::span<Slot* const> frame) {
  targets_.clear();
  from_.clear();
  size_t sections = 0;
  for (const Slot* slot : frame) sections += slot->piece.sections;
  DeliveryWriter deliveries(sections, sections + bytes_of(frame) / kCrcUnitBytes);
  for (const Slot* slot : frame) {
    const Piece& piece = slot->piece;
    const uint64_t skip = piece.offset % kCrcUnitBytes;
    for_each_run(slot->buffer.pieces(), skip, piece.bytes,
                 [this](const iovec& run) { from_.push_back(run); });
    add_deliveries(&items_[piece.item], piece, slot->buffer, &deliveries);
    targets_.insert(targets_.end(), piece.targets.begin(), piece.targets.end());
  }
  const std::string body = deliveries.take();
  Transport::Write write;
  write.tag = tag_;
  write.body = std::as_bytes(std::span(body.data(), body.size()));
  write.targets = targets_;
  write.from = from_;
  TERRACE_RETURN_IF_ERROR(context_->transport->write(peer_, write, frame.front()));
  for (Slot* slot : frame) {
    slot->state = Slot::State::writing;
    tier_bytes_[static_cast<size_t>(slot->buffer.tier())] += slot->piece.bytes;
    if (slot->piece.object_offset == 0) items_[slot->piece.item].tier = slot->buffer.tier();
  }
  ++busy_;
  ++frames_;
  Slot* const first = frame.front();
  // Such a frame only names its bytes, so the following ones do not delay it.
  if (kind_of(peer_) == TransportKind::shm && first->buffer.tier() == Tier::dram) {
    grow_window(bytes_of(frame));
  }
  first->frame.assign(frame.begin(), frame.end());
  return ok_status();
}

void LayerSender::grow_window(uint64_t bytes) {
  window_ = std::min(window_ + bytes, context_->config->fetch_window_bytes);
  // The first layers have left, so the sections of a single object may now share pieces.
  if (items_.size() == 1 && window_ == context_->config->fetch_window_bytes) {
    pieces_->set_order(DeliveryOrder::by_object);
  }
}

/// Reports the item if this was its last piece, so that little is left to do at the end.
void LayerSender::item_sent(uint32_t index) {
  Item& item = items_[index];
  if (item.slots > 0 || item.code != StatusCode::kOk || cancelled_ || !pieces_->over(index)) return;
  pieces_->drop(index);
  item.whole = true;
  whole_(index);
}

void LayerSender::free_slot(Slot* slot) {
  --items_[slot->piece.item].slots;
  slot->buffer.release();
  window_used_ -= slot->piece.bytes;
  slot->state = Slot::State::free;
  free_.push_back(slot);
}

void LayerSender::fail_item(uint32_t item, StatusCode code) {
  pieces_->drop(item);
  StatusCode& now = items_[item].code;
  if (now == StatusCode::kOk) now = code;
}

void LayerSender::finish_when_idle() {
  if (op_ == nullptr || !(cancelled_ || exhausted_)) return;
  if (!in_order_.empty())
    return;  // a ready slot waits for the pacer or the client; pump() runs again
  if (busy_ > 0) {
    if (!cancelled_ && queued_) std::exchange(queued_, nullptr)();
    return;
  }
  context_->loop->disarm(&retry_);
  context_->loop->defer(std::exchange(op_, nullptr), ok_status());
}
}  // namespace terrace
