// `terrace get`: fetches a raw object to a file or to stdout, and verifies every byte.
#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cerrno>
#include <cstdio>
#include <memory>

#include "base/system/handle.h"
#include "base/text/printable.h"
#include "tools/cli/clean_up.h"
#include "tools/cli/commands.h"
#include "tools/cli/connection.h"
#include "tools/cli/objects/files.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
struct GetArguments {
  std::string key;
  std::string output;  // empty: stdout
  std::string ns = kFilesNamespace;
};

Status write_all(int file, std::span<const std::byte> bytes) {
  while (!bytes.empty()) {
    const ssize_t n = ::write(file, bytes.data(), bytes.size());
    if (n < 0 && errno == EINTR) continue;
    if (n < 0) return errno_status(errno, "write the output");
    bytes = bytes.subspan(static_cast<size_t>(n));
  }
  return ok_status();
}

/// Whether the output is stdout, a pipe or a device, which no new file may replace.
bool is_stream(const std::string& path) {
  struct stat info {};
  return path.empty() || (::stat(path.c_str(), &info) == 0 && !S_ISREG(info.st_mode));
}

/// Writes to a temporary file and renames it to `path`, so that `path` never has a partial object.
/// Writes to a stream directly.
class OutputFile {
 public:
  static StatusOr<OutputFile> create(const std::string& path) {
    if (path.empty()) return OutputFile({}, {}, Fd(::dup(STDOUT_FILENO)));
    if (is_stream(path)) {
      Fd stream(::open(path.c_str(), O_WRONLY | O_CLOEXEC));
      if (stream) return OutputFile({}, {}, std::move(stream));
      if (errno != EISDIR) return errno_status(errno, "open " + path);
      return error(StatusCode::kInvalidArgument, path + " is a directory: name a file with -o");
    }
    std::string temporary = path + ".XXXXXX";
    Fd file(::mkostemp(temporary.data(), O_CLOEXEC));
    if (!file) return errno_status(errno, "make " + path);
    remove_at_end(temporary);
    ::fchmod(file.get(), 0644);
    return OutputFile(path, temporary, std::move(file));
  }
  OutputFile(OutputFile&& other) noexcept = default;
  OutputFile& operator=(OutputFile&&) = delete;
  ~OutputFile() {
    if (file_ && !temporary_.empty()) remove_now(temporary_);
  }
  Status write(std::span<const std::byte> bytes) { return write_all(file_.get(), bytes); }
  Status commit() {
    if (!temporary_.empty() && ::rename(temporary_.c_str(), path_.c_str()) != 0) {
      return errno_status(errno, "rename to " + path_);
    }
    if (!temporary_.empty()) keep_at_end(temporary_);
    file_.reset();
    return ok_status();
  }

 private:
  OutputFile(std::string path, std::string temporary, Fd file)
      : path_(std::move(path)), temporary_(std::move(temporary)), file_(std::move(file)) {}
  std::string path_;
  std::string temporary_;
  Fd file_;
};

/// Does one lookup and one fetch. `written`: bytes written to the output. kAborted: another writer
/// replaced or erased the object after the lookup.
StatusOr<KeyInfo> get_once(FileMover* mover, const GetArguments& arguments, const ChunkKey& key,
                           bool bar, uint64_t* written) {
  const auto no_object = [&] {
    return no_such_object(mover->client(), arguments.key, arguments.ns);
  };
  const StatusOr<KeyInfo> info = mover->find(key);
  if (info.status().code() == StatusCode::kNotFound) return no_object();
  if (!info.ok()) return info.status();
  TERRACE_ASSIGN_OR_RETURN(OutputFile output, OutputFile::create(arguments.output));
  Progress progress("get", info->bytes, bar);
  const Status got = mover->get(key, info->bytes, [&](std::span<const std::byte> window) {
    *written += window.size();
    progress.show(*written);
    return output.write(window);
  });
  if (got.code() == StatusCode::kNotFound) return no_object();  // erased since the lookup
  TERRACE_RETURN_IF_ERROR(got);
  TERRACE_RETURN_IF_ERROR(output.commit());
  return *info;
}

/// Tries again if the object was replaced meanwhile.
StatusOr<KeyInfo> get_object(FileMover* mover, const GetArguments& arguments, bool bar) {
  TERRACE_ASSIGN_OR_RETURN(const ChunkKey key,
                           key_for(mover->client(), mover->ns(), arguments.key));
  Retries retries(mover->globals());
  for (;;) {
    uint64_t written = 0;
    StatusOr<KeyInfo> info = get_once(mover, arguments, key, bar, &written);
    // After a write to a stream there is no second try.
    const bool printed = written > 0 && is_stream(arguments.output);
    if (printed || !retries.again(info.status())) return info;
  }
}

int run_get(const GetArguments& arguments, const Globals& globals) {
  if (arguments.output.empty() && (globals.json || ::isatty(STDOUT_FILENO) == 1)) {
    return report_failure(globals, "get",
                          error(StatusCode::kInvalidArgument,
                                "the object's bytes would go to stdout: name a file with -o"));
  }
  const SystemClock clock;
  StatusOr<FileMover> mover = FileMover::open(globals, arguments.ns);
  if (!mover.ok()) return report_failure(globals, "get", mover.status());
  const Nanos start = clock.now();
  const StatusOr<KeyInfo> info = get_object(&*mover, arguments, !globals.json);
  if (!info.ok()) return report_failure(globals, "get", info.status());
  const Nanos elapsed = clock.now() - start;
  if (globals.json) {
    print_json({{"command", "get"},
                {"ok", true},
                {"key", arguments.key},
                {"namespace", arguments.ns},
                {"bytes", info->bytes},
                {"bytes_verified", info->bytes},  // get() delivers no others
                {"output", arguments.output},
                {"elapsed_us", microseconds_of(elapsed)}});
  } else if (!arguments.output.empty()) {
    std::printf("%s  %s verified in %s -> %s\n", shown_name(arguments.key).c_str(),
                human_bytes(info->bytes).c_str(), human_duration(elapsed).c_str(),
                shown_name(arguments.output).c_str());
  }
  return kExitOk;
}
}  // namespace

void add_get(Command app, Invocation* invocation) {
  const Command command = app.add_command("get", "Fetch a raw object and verify it");
  auto arguments = std::make_shared<GetArguments>();
  command.add_option("KEY", &arguments->key, "The object's name, or key: and 64 hex digits")
      .required();
  command.add_option("-o,--output", &arguments->output, "File to write; default, or -: stdout");
  command.add_option("--namespace", &arguments->ns, "The object's namespace").show_default();
  command.footer(
      examples("  terrace get report.pdf -o copy.pdf\n"
               "  terrace get notes.txt | less\n"));
  command.when_chosen([arguments, invocation] {
    if (arguments->output == "-" || arguments->output == "/dev/stdout") arguments->output.clear();
    invocation->run = [arguments](const Globals& globals) { return run_get(*arguments, globals); };
  });
}
}  // namespace terrace
