#include "tools/trace/trace_writer.h"

#include "base/check.h"
#include "tools/trace/trace_format.h"

namespace terrace {
namespace {
constexpr size_t kBufferBytes = 64 * 1024;
constexpr size_t kSessionsMax = size_t{1} << 22;  // later ones are written as single requests

uint32_t tokens_of(TraceFormat format, uint32_t block_tokens) {
  if (format == TraceFormat::mooncake_jsonl) return kMooncakeBlockTokens;
  if (format == TraceFormat::qwen_jsonl) return kQwenBlockTokens;
  return block_tokens;
}
}  // namespace

StatusOr<TraceWriter> TraceWriter::create(const std::string& path, TraceFormat format,
                                          uint32_t block_tokens) {
  TERRACE_CHECK(format != TraceFormat::weka);
  const uint32_t fixed = tokens_of(format, block_tokens);
  if (fixed != block_tokens) {
    return error(StatusCode::kInvalidArgument,
                 std::string("the format ") + name_of(format) + " has blocks of " +
                     std::to_string(fixed) + " tokens, this trace has " +
                     std::to_string(block_tokens) + ": use the format kvt");
  }
  TERRACE_ASSIGN_OR_RETURN(std::unique_ptr<ByteSink> sink, create_file_sink(path));
  TraceWriter writer(std::move(sink), format);
  if (format == TraceFormat::kvt) {
    writer.buffer_ = "# block_tokens=" + std::to_string(block_tokens) + '\n';
  }
  return writer;
}

std::string TraceWriter::line_of(const TraceRequest& request) {
  if (format_ == TraceFormat::kvt) return to_kvt_line(request);
  if (format_ == TraceFormat::mooncake_jsonl) return to_mooncake_line(request);
  const int64_t chat = ++chats_;
  int64_t parent = -1;
  if (const auto last = last_chat_.find(request.session); last != last_chat_.end()) {
    parent = std::exchange(last->second, chat);
  } else if (request.session >= 0 && last_chat_.size() < kSessionsMax) {
    last_chat_[request.session] = chat;
  }
  return to_qwen_line(request, {chat, parent});
}

Status TraceWriter::write(const TraceRequest& request) {
  buffer_ += line_of(request) + '\n';
  if (buffer_.size() < kBufferBytes) return ok_status();
  Status written = sink_->write(buffer_);
  buffer_.clear();
  return written;
}

Status TraceWriter::finish() {
  TERRACE_RETURN_IF_ERROR(sink_->write(buffer_));
  return sink_->finish();
}
}  // namespace terrace
