// `terrace put`: stores files as raw objects.
#include <algorithm>
#include <cstdio>
#include <memory>

#include "base/text/printable.h"
#include "tools/cli/commands.h"
#include "tools/cli/connection.h"
#include "tools/cli/objects/files.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
struct PutArguments {
  std::vector<std::string> files;
  std::string key;
  std::string ns = kFilesNamespace;
  Durability durability = Durability::nvme;
  bool durability_given = false;
  bool replace = false;
  Retention retention;
  int64_t ttl_s = 0;
};

struct PutOutcome {
  std::string key;
  uint64_t bytes = 0;
  const char* what = "";  // "stored", "replaced" or "already there"
  Durability durability = Durability::nvme;
  Nanos elapsed{0};
};

/// Looks up the object and stores the file. Objects are immutable, so if the name has other bytes,
/// the file is refused or, with --replace, the old object is erased first. Returns the outcome as
/// text. kAborted: another writer changed the object after the lookup.
StatusOr<const char*> put_once(FileMover* mover, const PutArguments& arguments,
                               const std::string& file, const std::string& name) {
  TERRACE_ASSIGN_OR_RETURN(const ChunkKey key, key_for(mover->client(), mover->ns(), name));
  const StatusOr<KeyInfo> known = mover->find(key);
  if (!known.ok() && known.status().code() != StatusCode::kNotFound) return known.status();
  bool same = false;
  if (known.ok()) {
    TERRACE_ASSIGN_OR_RETURN(same, mover->same_as_file(key, known->bytes, file));
    if (!same && !arguments.replace) {
      return error(StatusCode::kAlreadyExists, "\"" + name + "\" holds other bytes (" +
                                                   std::to_string(known->bytes) +
                                                   "); objects are immutable: --replace or rm");
    }
    const Status erased = same ? ok_status() : mover->erase(key);
    if (erased.code() == StatusCode::kUnavailable ||
        erased.code() == StatusCode::kDeadlineExceeded) {
      // The other nodes have erased it, so stopping here would leave no object.
      std::fprintf(stderr, "terrace put: %s: %s\n", shown_name(name).c_str(),
                   printable(erased.message()).c_str());
    } else if (!erased.ok() && erased.code() != StatusCode::kNotFound) {
      return erased;  // kNotFound: another writer erased it first
    }
  }
  // If the same bytes are stored already, this only makes them as durable as requested.
  const Status stored = mover->put(file, name, arguments.durability, arguments.retention);
  if (stored.code() == StatusCode::kAlreadyExists) {
    if (same) return "already there";
    return error(StatusCode::kAborted,
                 "other writers store \"" + name + "\" at the same time; try again");
  }
  TERRACE_RETURN_IF_ERROR(stored);
  return known.ok() && !same ? "replaced" : "stored";
}

const char* word_of(Durability durability) {
  if (durability == Durability::memory) return "memory";
  return durability == Durability::nvme ? "nvme" : "shared";
}

/// Whether the node has no nvme tier, as opposed to one that fails. Only its message tells, because
/// the client chooses the node.
bool lacks_nvme(const Status& refusal) {
  return refusal.code() == StatusCode::kUnavailable &&
         refusal.message().find("on a node without nvme") != std::string::npos;
}

/// Tries again if another writer changed the object meanwhile. Without --durability, an object for
/// a node without an nvme tier is stored in memory.
StatusOr<PutOutcome> put_one(FileMover* mover, PutArguments arguments, const std::string& file) {
  const SystemClock clock;
  const Nanos start = clock.now();
  PutOutcome outcome;
  outcome.key = arguments.key.empty() ? file : arguments.key;
  TERRACE_ASSIGN_OR_RETURN(outcome.bytes, file_bytes(file));
  Retries retries(mover->globals());
  StatusOr<const char*> what = StatusCode::kAborted;
  do {
    what = put_once(mover, arguments, file, outcome.key);
    if (arguments.durability != Durability::nvme || !lacks_nvme(what.status())) continue;
    if (arguments.durability_given) {
      return error(what.status().code(),
                   what.status().message() + "; --durability memory stores it in DRAM only");
    }
    arguments.durability = Durability::memory;
    what = put_once(mover, arguments, file, outcome.key);
  } while (retries.again(what.status()));
  TERRACE_ASSIGN_OR_RETURN(outcome.what, what);
  outcome.durability = arguments.durability;
  outcome.elapsed = clock.now() - start;
  return outcome;
}

int report_file_failure(const Globals& globals, const std::string& file, const Status& status) {
  const std::string prefix = status.message().starts_with(file + ": ") ? "" : file + ": ";
  return report_failure(globals, "put", error(status.code(), prefix + status.message()));
}

int run_put(const PutArguments& arguments, const Globals& globals) {
  if (!arguments.key.empty() && arguments.files.size() != 1) {
    return report_failure(globals, "put",
                          error(StatusCode::kInvalidArgument, "--key goes with one file only"));
  }
  // Namespaces cannot be removed, so a mistyped file name must not create one.
  const StatusOr<uint64_t> first = file_bytes(arguments.files.front());
  if (!first.ok()) return report_file_failure(globals, arguments.files.front(), first.status());
  StatusOr<FileMover> mover = FileMover::open(globals, arguments.ns, /*create=*/true);
  if (!mover.ok()) return report_failure(globals, "put", mover.status());
  mover->leave_uncounted();
  Json objects = Json::array();
  Progress progress("put", arguments.files.size(), !globals.json);
  for (size_t i = 0; i < arguments.files.size(); ++i) {
    progress.show(i, arguments.files[i]);
    const StatusOr<PutOutcome> outcome = put_one(&*mover, arguments, arguments.files[i]);
    if (!outcome.ok()) return report_file_failure(globals, arguments.files[i], outcome.status());
    objects.push_back({{"key", outcome->key},
                       {"bytes", outcome->bytes},
                       {"outcome", outcome->what},
                       {"durability", word_of(outcome->durability)},
                       {"elapsed_us", microseconds_of(outcome->elapsed)}});
    if (!globals.json) {
      const bool fell_back = outcome->durability != arguments.durability;
      std::printf("%s  %s  %s in %s%s\n", shown_name(outcome->key).c_str(),
                  human_bytes(outcome->bytes).c_str(), outcome->what,
                  human_duration(outcome->elapsed).c_str(),
                  fell_back ? "; in memory only, because the node has no nvme tier" : "");
    }
  }
  if (globals.json) {
    print_json({{"command", "put"},
                {"ok", true},
                {"namespace", arguments.ns},
                {"objects", objects},
                {"bytes_verified_by", "node"}});
  }
  return kExitOk;
}

void add_retention(Command command, PutArguments* arguments) {
  Retention* const retention = &arguments->retention;
  command.add_choice("--priority", &retention->priority,
                     {{"low", RetentionPriority::low},
                      {"normal", RetentionPriority::normal},
                      {"high", RetentionPriority::high}},
                     "Multiplies the object's value for eviction by 1/8, 1 or 8");
  command
      .add_duration("--ttl-s", &arguments->ttl_s, "Time to live; 0: unlimited",
                    std::chrono::seconds(1))
      .range(int64_t{0}, int64_t{kRetentionTtlMax.count()})
      .show_default();
  command.add_flag("--pin", &retention->pin, "Never evict the object from its node");
  command.add_option("--type", &retention->type,
                     "Tag for the kind of object: document, system, history, ...");
  command.add_option("--turn", &retention->turn, "Tag for the turn of the conversation");
  command.add_option("--session", &retention->session, "Tag that names the conversation");
}
}  // namespace

void add_put(Command app, Invocation* invocation) {
  const Command command = app.add_command("put", "Store files as raw objects");
  auto arguments = std::make_shared<PutArguments>();
  command.add_option("FILE", &arguments->files, "Files to store; each one's path is its key")
      .required();
  command.add_option("--key", &arguments->key, "Key of a single file, instead of its path");
  command.add_option("--namespace", &arguments->ns, "The namespace; a new name creates it")
      .show_default();
  const Option durability = command.add_choice(
      "--durability", &arguments->durability,
      {{"memory", Durability::memory}, {"nvme", Durability::nvme}, {"shared", Durability::shared}},
      "When the put counts as done: memory, nvme (survives a power cut; default where a node has "
      "this tier), or shared (survives the loss of the node)");
  command.add_flag("--replace", &arguments->replace, "Replace a key that holds other bytes");
  add_retention(command, arguments.get());
  command.footer(
      examples("  terrace put report.pdf\n"
               "  terrace put --priority high --ttl-s 3600 --pin system-prompt.bin\n"
               "  terrace put --key models/tiny model.safetensors\n"
               "  terrace put --durability memory *.bin --json\n"));
  command.when_chosen([arguments, durability, invocation] {
    arguments->durability_given = durability.given();
    arguments->retention.ttl = std::chrono::seconds(arguments->ttl_s);
    invocation->run = [arguments](const Globals& globals) { return run_put(*arguments, globals); };
  });
}
}  // namespace terrace
