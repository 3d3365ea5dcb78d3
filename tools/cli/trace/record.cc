// `terrace trace record`: writes what clients ask a running node for into a trace.
#include <cstdio>
#include <filesystem>
#include <memory>
#include <unordered_map>

#include "base/text/printable.h"
#include "proto/control.grpc.pb.h"
#include "tools/cli/admin_call.h"
#include "tools/cli/connection.h"
#include "tools/cli/output.h"
#include "tools/cli/stop_signal.h"
#include "tools/cli/trace/access_lines.h"
#include "tools/cli/trace/trace_files.h"

namespace terrace {
namespace {
constexpr uint64_t kIdsMax = uint64_t{1} << 25;  // 1.5 GB of memory

struct RecordArguments {
  std::string output;
  std::string accesses;  // empty: they are not recorded
  double seconds = 0;
  OutputFormat format;
};

/// Writes the requests of a node as a trace. The first request decides the tokens of a block.
class Recorder {
 public:
  explicit Recorder(const RecordArguments* arguments) : arguments_(*arguments) {}

  Status open_accesses() {
    const std::string& path = arguments_.accesses;
    if (path.empty()) return ok_status();
    std::error_code ignored;  // create_file_sink() names what is wrong with a path
    const auto whole = [&ignored](const std::string& name) {
      return std::filesystem::absolute(name, ignored).lexically_normal();
    };
    if (path == "-" || whole(path) == whole(arguments_.output)) {
      return error(StatusCode::kInvalidArgument,
                   "--accesses " + shown_name(path) + ": name a file of its own");
    }
    TERRACE_ASSIGN_OR_RETURN(access_file_, create_file_sink(path));
    return ok_status();
  }
  Status write(const proto::RecordedRequests& step) {
    lost_ = step.lost();
    lost_accesses_ = step.lost_accesses();
    if (access_file_ && step.accesses_size() > 0) {
      TERRACE_RETURN_IF_ERROR(access_file_->write(access_lines(step)));
      accesses_ += static_cast<uint64_t>(step.accesses_size());
    }
    for (const auto& request : step.requests()) {
      if (!writer_) TERRACE_RETURN_IF_ERROR(begin(request.block_tokens()));
      if (request.block_tokens() != block_tokens_) {
        ++other_size_;
        continue;
      }
      TERRACE_RETURN_IF_ERROR(write(request));
    }
    return ok_status();
  }
  /// kNotFound: there was no request, and there is no trace.
  Status finish() {
    if (accesses_ > 0) TERRACE_RETURN_IF_ERROR(access_file_->finish());
    if (!writer_) return error(StatusCode::kNotFound, "no client has asked this node for anything");
    return writer_->finish();
  }
  uint64_t requests() const { return requests_; }
  Json to_json() const {
    return {{"command", "trace record"},
            {"ok", true},
            {"output", arguments_.output},
            {"requests", requests_},
            {"references", references_},
            {"unique_blocks", uint64_t{ids_.size()}},
            {"found", found_},
            {"found_by_tier", tiers()},
            {"block_tokens", block_tokens_},
            {"lost_requests", lost_},
            {"accesses", accesses_},
            {"lost_accesses", lost_accesses_},
            {"other_block_size", other_size_}};
  }
  void print_text() const {
    const double share =
        references_ == 0 ? 0 : 100 * static_cast<double>(found_) / static_cast<double>(references_);
    std::printf("%s: %s requests for %s blocks, of which the node had %s %%\n",
                shown_name(arguments_.output).c_str(), human_count(requests_).c_str(),
                human_count(references_).c_str(), fixed(share, 1).c_str());
    if (lost_ > 0) {
      std::printf("%s requests are missing, because the node was busy\n",
                  human_count(lost_).c_str());
    }
    if (access_file_) {
      std::printf("%s: %s accesses, %s missing\n", shown_name(arguments_.accesses).c_str(),
                  human_count(accesses_).c_str(), human_count(lost_accesses_).c_str());
    }
    if (other_size_ > 0) {
      std::printf("%s requests for blocks of another size than %s tokens were left out\n",
                  human_count(other_size_).c_str(), human_count(block_tokens_).c_str());
    }
  }

 private:
  Status begin(uint32_t block_tokens) {
    block_tokens_ = block_tokens;
    const TraceFormat format = arguments_.format.of(arguments_.output, block_tokens);
    TERRACE_ASSIGN_OR_RETURN(TraceWriter writer,
                             TraceWriter::create(arguments_.output, format, block_tokens));
    writer_ = std::make_unique<TraceWriter>(std::move(writer));
    return ok_status();
  }

  /// Numbers the blocks in the order of their first use, which makes small files.
  Status write(const proto::RecordedRequests::Request& request) {
    out_.time = milliseconds(request.time_ms());
    out_.category = request.category();
    out_.turn = request.turn();
    out_.session = request.session();
    out_.input_tokens = request.input_tokens();
    out_.output_tokens = request.output_tokens();
    out_.block_ids.clear();
    for (const uint64_t name : request.blocks()) {
      if (ids_.size() == kIdsMax && !ids_.contains(name)) {
        return error(StatusCode::kResourceExhausted,
                     "the trace has " + std::to_string(kIdsMax) +
                         " different blocks, the limit: begin another one");
      }
      out_.block_ids.push_back(ids_.try_emplace(name, ids_.size()).first->second);
    }
    ++requests_;
    references_ += out_.block_ids.size();
    found_ += request.usable();
    for (int tier = 0; tier < request.found_size() && tier < int{kTierCount}; ++tier) {
      by_tier_[static_cast<size_t>(tier)] += request.found(tier);
    }
    return writer_->write(out_);
  }

  Json tiers() const {
    Json out = Json::object();
    for (size_t t = 0; t < kTierCount; ++t) out[name_of(static_cast<Tier>(t))] = by_tier_[t];
    return out;
  }

  const RecordArguments& arguments_;
  std::unique_ptr<TraceWriter> writer_;
  std::unordered_map<uint64_t, uint64_t> ids_;
  TraceRequest out_;
  uint32_t block_tokens_ = 0;
  uint64_t requests_ = 0;
  uint64_t references_ = 0;
  uint64_t found_ = 0;
  std::array<uint64_t, kTierCount> by_tier_{};
  uint64_t lost_ = 0;
  uint64_t other_size_ = 0;
  std::unique_ptr<ByteSink> access_file_;
  uint64_t accesses_ = 0;
  uint64_t lost_accesses_ = 0;
};

/// Returns why the recording ended before it should.
Status record_from(const Globals& globals, const RecordArguments& arguments, Recorder* recorder) {
  TERRACE_RETURN_IF_ERROR(recorder->open_accesses());
  TERRACE_ASSIGN_OR_RETURN(const std::string node, node_of_device(globals));
  TERRACE_ASSIGN_OR_RETURN(const AdminCall call, begin_admin_call(globals, node, true));
  const auto stub = proto::Admin::NewStub(call.channel);
  proto::RecordRequestsRequest request;
  request.set_accesses(!arguments.accesses.empty());
  const auto stream = stub->RecordRequests(call.context.get(), request);
  const SystemClock clock;
  const Nanos begun = clock.now();
  Progress bar("record", static_cast<uint64_t>(arguments.seconds), !globals.json);
  proto::RecordedRequests step;
  Status written;
  bool enough = false;
  while (!enough && written.ok() && stream->Read(&step)) {  // the node sends steps all the time
    written = recorder->write(step);
    const double passed_s = seconds_of(clock.now() - begun);
    bar.show(static_cast<uint64_t>(passed_s), human_count(recorder->requests()) + " requests");
    enough = stop_asked() || (arguments.seconds > 0 && passed_s >= arguments.seconds);
  }
  call.context->TryCancel();
  const grpc::Status ended = stream->Finish();
  if (!written.ok() || enough) return written;
  return end_of_stream(ended, false, node);
}

int run_record(const RecordArguments& arguments, const Globals& globals) {
  stop_on_signals();
  Recorder recorder(&arguments);
  const Status recorded = record_from(globals, arguments, &recorder);
  // What was recorded before an error is a trace, too.
  const Status finished = recorder.requests() > 0 || recorded.ok() ? recorder.finish() : recorded;
  if (!finished.ok()) return report_failure(globals, "trace record", finished);
  if (arguments.output != "-" && !globals.json) recorder.print_text();
  if (!recorded.ok()) return report_failure(globals, "trace record", recorded);
  if (arguments.output != "-" && globals.json) print_json(recorder.to_json());
  return kExitOk;
}
}  // namespace

void add_trace_record(Command trace, Invocation* invocation) {
  const Command command =
      trace.add_command("record",
                        "Record what clients ask a node for, until Ctrl-C. Needs an "
                        "administrator. The trace has no keys and no names");
  const auto arguments = std::make_shared<RecordArguments>();
  command
      .add_option("FILE", &arguments->output,
                  "New file, compressed if it ends in .gz or .zst; -: standard output")
      .required();
  command.add_duration("--seconds", &arguments->seconds, "Stop after this time");
  command.add_option(
      "--accesses", &arguments->accesses,
      "Second file: a line of JSON for each lookup, fetch, put and removal of an object");
  arguments->format.add_to(command);
  command.footer(examples(
      "  terrace trace record --seconds 3600 monday.kvt.zst\n"
      "  terrace trace record --accesses objects.jsonl.zst prompts.kvt\n"
      "  terrace --node cache-1:7410 --token-file admin.token trace record busy.kvt.zst\n"));
  command.when_chosen([arguments, invocation] {
    invocation->run = [arguments](const Globals& globals) {
      return run_record(*arguments, globals);
    };
  });
}
}  // namespace terrace
