#include "server/node/requests/view_op.h"

#include "base/cold_key.h"
#include "base/limits.h"
#include "server/node/learning/prompt_observer.h"
#include "server/node/views/device_loan_table.h"
#include "server/node/views/view_table.h"
#include "transport/shm/shm_transport.h"

namespace terrace {
namespace {

// Limit for adding another object to a reply: the largest object still fits after it.
constexpr uint64_t kReplyBytesMax = kBodyBytesMax - 512 * kKiB;

/// `runs` have the bytes of all sections. Without ViewRequest.joined no piece may have two.
std::vector<ShmPiece> cut_at_sections(std::span<const ShmPiece> runs,
                                      std::span<const SectionSpec> sections) {
  std::vector<ShmPiece> pieces;
  pieces.reserve(runs.size() + sections.size());
  auto section = sections.begin();
  uint64_t left = 0;  // of the section before it
  for (ShmPiece run : runs) {
    while (run.length > 0) {
      while (left == 0) left = (section++)->bytes;
      const uint64_t bytes = std::min(left, run.length);
      pieces.push_back({run.file, run.offset, bytes});
      run = {run.file, run.offset + bytes, run.length - bytes};
      left -= bytes;
    }
  }
  return pieces;
}

/// Sets the sections and the checksums of what the reader shows.
void describe_view(const ChunkReader& reader, proto::ViewReply::View* view) {
  const ObjectHeader& header = reader.header();
  const auto [offset, bytes] = reader.range();
  if (bytes == 0) {
    view->set_sections(pack_sections(header.sections));
    return view->set_crcs(pack_words(header.unit_crcs));
  }
  const ObjectLayout& layout = reader.layout();
  const uint32_t first = layout.section_at(offset), last = layout.section_at(offset + bytes - 1);
  std::vector sections(header.sections.begin() + first, header.sections.begin() + last + 1);
  sections.back().bytes = offset + bytes - layout.logical_offset(last);
  sections.front().bytes -= offset - layout.logical_offset(first);
  const ObjectLayout::UnitRange units = layout.units_of_range(offset, bytes);
  view->set_sections(pack_sections(sections));
  view->set_crcs(pack_words(std::span(header.unit_crcs).subspan(units.first, units.count)));
  view->set_offset(offset);
  view->set_object_bytes(layout.logical_bytes());
}

uint64_t bytes_of_range(ChunkReader::Range range, const ChunkReader& reader) {
  const uint64_t all = reader.layout().logical_bytes();
  return range.bytes == 0 ? all : std::min(all, range.bytes);
}
}  // namespace

ViewOp::ViewOp(NodeContext* context, Session* session, uint64_t tag)
    : Operation(context, session, OpKind::view, OpPriority::load, tag),
      opener_(context, static_cast<uint64_t>(session->peer()) * kPriorities) {}

StatusOr<std::unique_ptr<ViewOp>> ViewOp::create(NodeContext* context, Session* session,
                                                 uint64_t tag, const proto::ViewRequest& request) {
  TERRACE_ASSIGN_OR_RETURN(const Namespace* ns, session->opened_namespace(request.namespace_id()));
  if (context->views == nullptr || kind_of(session->peer()) != TransportKind::shm) {
    return error(StatusCode::kFailedPrecondition,
                 "views need a session over shared memory: this one is over " +
                     std::string(name_of(kind_of(session->peer()))));
  }
  TERRACE_ASSIGN_OR_RETURN(const auto keys, view_keys(request.keys(), kKeysPerRequestMax));
  if (keys.empty()) return error(StatusCode::kInvalidArgument, "a view of no keys");
  auto op = std::unique_ptr<ViewOp>(new ViewOp(context, session, tag));
  op->ns_ = ns->id;
  op->deadline_ms_ = request.deadline_ms();
  op->announced_ = request.announced();
  op->device_ = request.device();
  op->joined_ = request.joined();
  op->range_ = {request.range_offset(), request.range_bytes()};
  for (const ChunkKey& key : keys) {
    op->items_.push_back({key, std::make_unique<ChunkReader>(), StatusCode::kOk});
    ChunkReader& reader = *op->items_.back().reader;
    if (request.device()) {
      reader.want_device_view();
    } else if (request.range_from_nvme() && request.joined()) {
      reader.want_view_of(op->range_);
    } else {
      reader.want_view(request.from_nvme());
    }
  }
  return op;
}

void ViewOp::start() {
  arm_deadline(deadline_ms_);
  std::vector<ObjectOpener::Item> wanted;
  for (Item& item : items_) {
    wanted.push_back({item.key, item.reader.get(), &item.code});
  }
  opener_.start(ns_, std::move(wanted), deadline_ms_, [this] {
    opener_.touch();
    answer();
  });
}

void ViewOp::cancel(StatusCode why) {
  if (cancelled_ != StatusCode::kOk || answered_) return;
  cancelled_ = why;
  opener_.cancel(why);
}

StatusOr<ViewOp::Hold> ViewOp::show_dram(Item* item, std::string* pieces) {
  std::shared_ptr<ChunkReader> reader = std::move(item->reader);
  const std::vector<SectionSpec>& sections = reader->header().sections;
  std::vector<iovec> memory;
  const bool there = context_->store->resident(*reader, &memory);
  const auto lent = there ? context_->shm->lend(session_->peer(), memory) : std::nullopt;
  if (!lent.has_value()) return error(StatusCode::kFailedPrecondition, "not in dram: fetch it");
  *pieces = joined_ ? pack_pieces(*lent) : pack_pieces(cut_at_sections(*lent, sections));
  return Hold(std::move(reader));
}

StatusOr<ViewOp::Hold> ViewOp::show_device(Item* item, std::string* pieces,
                                           proto::ViewReply* reply) {
  TERRACE_ASSIGN_OR_RETURN(DeviceView view, context_->store->device_view(*item->reader));
  TERRACE_RETURN_IF_ERROR(context_->device_loans->lend(session_->peer(), view.loan));
  std::vector<ShmPiece> locations;
  for (const DeviceView::Piece& piece : view.pieces) {
    locations.push_back({view.loan->id, piece.offset, piece.bytes});
  }
  *pieces = pack_pieces(locations);
  reply->mutable_device()->set_id(view.loan->id);
  reply->mutable_device()->set_bytes(view.loan->bytes);
  const auto& handle = view.loan->handle.bytes;
  reply->mutable_device()->set_handle(handle.data(), handle.size());
  return Hold(std::make_shared<const DeviceView>(std::move(view)));
}

Status ViewOp::show(Item* item, proto::ViewReply* reply) {
  // The reference stays valid: show_dram() moves the reader into `hold`, which the view table
  // keeps.
  const ChunkReader& reader = *item->reader;
  const uint64_t bytes = bytes_of_range(reader.range(), reader);
  if (reply_bytes_ > kReplyBytesMax) {
    return error(StatusCode::kResourceExhausted, "the reply is full: view fewer keys at once");
  }
  std::string pieces;
  TERRACE_ASSIGN_OR_RETURN(Hold hold,
                           device_ ? show_device(item, &pieces, reply) : show_dram(item, &pieces));
  TERRACE_ASSIGN_OR_RETURN(
      const ViewTable::Grant grant,
      context_->views->grant(
          session_->peer(),
          {.key = item->key, .hold = std::move(hold), .bytes = bytes, .on_device = device_}));
  const iovec word{const_cast<std::byte*>(grant.counter), sizeof(uint64_t)};
  const auto board = context_->shm->lend(session_->peer(), {&word, 1});
  if (!board.has_value()) {
    context_->views->release(session_->peer(), grant.id);
    return error(StatusCode::kUnavailable, "the view counters cannot be shared");
  }
  proto::ViewReply::View* view = reply->add_views();
  view->set_id(grant.id);
  view->set_generation(grant.counter_value);
  view->set_word(pack_pieces(*board));
  view->set_from_shared(item->tier == Tier::shared);
  describe_view(reader, view);
  reply_bytes_ += pieces.size() + view->crcs().size() + view->sections().size() + 128;
  view->set_pieces(std::move(pieces));
  return ok_status();
}

void ViewOp::account(const Item& item, const ChunkReader& reader) {
  const AskedNamespace& ns = session_->find_namespace(static_cast<uint32_t>(ns_))->asked;
  const Tier tier = item.tier;
  // A client asks for a cold part right after its hot part.
  const bool cold = &item != items_.data() && item.key == cold_key(std::prev(&item)->key);
  switch (item.code) {
    case StatusCode::kOk:
      session_->account().sent(tier, bytes_of_range(range_, reader));
      if (range_.offset > 0) break;  // the first range counts for the object
      if (cold) {
        session_->account().served_cold_part(tier);
      } else if (announced_) {
        session_->account().delivered(ns, {tier, reader});
      } else {
        session_->account().served(ns, item.key, {tier, reader});
      }
      ++served_;
      break;
    case StatusCode::kCancelled:
    case StatusCode::kFailedPrecondition:  // the node has it, and the client can fetch it
    case StatusCode::kResourceExhausted:
      break;
    default:
      if (!announced_ && !cold && range_.offset == 0) session_->account().missed(ns, item.key);
  }
}

void ViewOp::record_accesses() const {
  AccessLog& accesses = context_->prompts->accesses();
  if (!accesses.recording()) return;
  const AskedNamespace& ns = session_->find_namespace(static_cast<uint32_t>(ns_))->asked;
  for (uint32_t i = 0; i < items_.size(); ++i) {
    ObjectAccess access{"view", name_of(items_[i].code), std::nullopt, i};
    if (items_[i].code == StatusCode::kOk) access.tier = items_[i].tier;
    accesses.add(ns, items_[i].key, access);
  }
}

void ViewOp::answer() {
  answered_ = true;
  if (const auto tier = opener_.delay()) note_stop(*tier, deadline_ms_);
  proto::ViewReply body;
  std::string codes;
  for (Item& item : items_) {
    if (cancelled_ != StatusCode::kOk) item.code = cancelled_;
    const std::shared_ptr<const ChunkReader> reader = item.reader;  // a view takes the item's
    if (item.code == StatusCode::kOk) {
      item.tier = device_ ? Tier::hbm : reader->tier();
      const Status shown = show(&item, &body);
      item.code = shown.code();
      if (refusal_.empty()) refusal_ = shown.message();
    } else if (item.code == StatusCode::kFailedPrecondition && refusal_.empty()) {
      refusal_ = device_ ? "not in hbm: fetch it" : "not in dram: fetch it";
    }
    account(item, *reader);
    codes += static_cast<char>(item.code);
  }
  record_accesses();
  session_->account().load_ended(served_, waited());
  body.set_codes(codes);
  body.mutable_outcome()->set_code(static_cast<int32_t>(cancelled_));
  body.mutable_outcome()->set_message(refusal_);
  reply(MessageKind::view_reply, body);
  finished(cancelled_);
}
}  // namespace terrace
