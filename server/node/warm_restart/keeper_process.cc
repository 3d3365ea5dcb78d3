#include "server/node/warm_restart/keeper_process.h"

#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <sys/resource.h>
#include <sys/signalfd.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <charconv>
#include <cstdio>
#include <cstring>
#include <tuple>
#include <utility>
#include <vector>

#include "base/system/handle.h"
#include "server/node/warm_restart/fd_packet.h"
#include "server/node/warm_restart/keeper_protocol.h"
#include "transport/shm/shm_connection.h"

namespace terrace {
namespace {

constexpr size_t kConnectionsMax = 4;  // the node, and the one that replaces it
constexpr int kBacklog = 4;
constexpr uint32_t kLingerMax = 7 * 24 * 3600;

struct StoredFile {
  std::string name;
  Fd file;
};

struct Connection {
  Fd socket;
  bool identified = false;
};

KeeperReply refuse(StatusCode code, std::string why) {
  return {code, std::move(why)};
}
}  // namespace

void raise_descriptor_limit() {
  rlimit limit{};
  if (::getrlimit(RLIMIT_NOFILE, &limit) != 0) return;
  limit.rlim_cur = limit.rlim_max;
  (void)::setrlimit(RLIMIT_NOFILE, &limit);
}

struct Keeper::Core {
  KeeperOptions options;
  Fd listener;
  std::vector<Connection> connections;
  std::vector<StoredFile> files;  // in the order of arrival
  bool had_node = false;          // a node has connected
  Nanos idle_since{0};
  SystemClock clock;

  /// Connections without a valid hello are ignored: they neither keep the keeper alive nor end it.
  bool has_node() const {
    return std::any_of(connections.begin(), connections.end(),
                       [](const Connection& each) { return each.identified; });
  }
  bool done() const;
  void start_over();
  int wait_ms() const;
  void accept();
  bool answer(Connection* connection);
  KeeperReply execute(Connection* connection, const KeeperRequest& request, Fd file,
                      const Fd** attached);
  KeeperReply keep(const std::string& name, Fd file);
  KeeperReply hello(const KeeperRequest& request, Connection* connection);
};

Keeper::Keeper(std::unique_ptr<Core> core) : core_(std::move(core)) {}
Keeper::Keeper(Keeper&&) noexcept = default;
Keeper::~Keeper() = default;

StatusOr<Keeper> Keeper::listen(const KeeperOptions& options) {
  auto core = std::make_unique<Core>();
  core->options = options;
  core->idle_since = core->clock.now();
  TERRACE_ASSIGN_OR_RETURN(const SocketAddress address, parse_unix_address(options.socket));
  core->listener = Fd(::socket(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC | SOCK_NONBLOCK, 0));
  if (!core->listener) return errno_status(errno, "a socket for " + options.socket);
  // The process that starts a keeper has locked the data directory, so an existing socket belongs
  // to a keeper that has ended.
  (void)::unlink(options.socket.c_str());
  const mode_t before = ::umask(0177);  // only this user may connect
  const int bound = ::bind(core->listener.get(), address.get(), address.length);
  const int why = errno;
  (void)::umask(before);
  if (bound != 0) return errno_status(why, "bind " + options.socket);
  if (::listen(core->listener.get(), kBacklog) != 0) {
    return errno_status(errno, "listen " + options.socket);
  }
  return Keeper(std::move(core));
}

bool Keeper::Core::done() const {
  if (has_node()) return false;
  if (had_node && files.empty()) return true;
  return clock.now() - idle_since >= options.linger;
}

void Keeper::Core::start_over() {
  files.clear();
  had_node = false;
  idle_since = clock.now();
}

int Keeper::Core::wait_ms() const {
  if (has_node()) return -1;
  const Nanos left = idle_since + options.linger - clock.now();
  const auto ms = std::chrono::duration_cast<milliseconds>(left).count() + 1;
  return static_cast<int>(std::clamp<int64_t>(ms, 0, 1'000'000'000));
}

void Keeper::serve(int stop) {
  Core& core = *core_;
  for (;;) {
    if (core.done()) {
      if (!core.options.stays) break;
      core.start_over();
    }
    std::vector<pollfd> wanted = {{stop, POLLIN, 0}, {core.listener.get(), POLLIN, 0}};
    for (const Connection& connection : core.connections) {
      wanted.push_back({connection.socket.get(), POLLIN, 0});
    }
    if (::poll(wanted.data(), wanted.size(), core.wait_ms()) < 0 && errno != EINTR) break;
    if (wanted[0].revents != 0) break;
    for (size_t i = core.connections.size(); i > 0; --i) {
      if (wanted[i + 1].revents == 0 || core.answer(&core.connections[i - 1])) continue;
      if (core.connections[i - 1].identified) core.idle_since = core.clock.now();
      core.connections.erase(core.connections.begin() + static_cast<ptrdiff_t>(i - 1));
    }
    if (wanted[1].revents != 0) core.accept();
  }
  (void)::unlink(core.options.socket.c_str());
}

void Keeper::Core::accept() {
  Fd socket(::accept4(listener.get(), nullptr, nullptr, SOCK_CLOEXEC | SOCK_NONBLOCK));
  if (!socket || !check_peer_user(socket).ok()) return;
  if (connections.size() >= kConnectionsMax) {  // replace a connection that has not sent hello
    const auto silent = std::find_if(connections.begin(), connections.end(),
                                     [](const Connection& each) { return !each.identified; });
    if (silent == connections.end()) return;
    connections.erase(silent);
  }
  connections.push_back({std::move(socket), false});
}

/// False: close the connection.
bool Keeper::Core::answer(Connection* connection) {
  StatusOr<FdPacket> packet = receive_packet(connection->socket, kKeeperPacketBytesMax);
  if (!packet.ok()) return false;
  const StatusOr<KeeperRequest> request = decode_keeper_request(packet->bytes);
  const Fd* attached = nullptr;
  const KeeperReply reply = request.ok()
                                ? execute(connection, *request, std::move(packet->file), &attached)
                                : refuse(StatusCode::kInvalidArgument, request.status().message());
  return send_packet(connection->socket, encode(reply), attached).ok() && connection->identified;
}

KeeperReply Keeper::Core::hello(const KeeperRequest& request, Connection* connection) {
  if (options.stays && files.empty() && !has_node()) options.owner = request.owner;
  if (request.owner != options.owner) {
    return refuse(StatusCode::kFailedPrecondition,
                  "this keeper serves data directory " + keeper_owner_text(options.owner));
  }
  options.linger = seconds(std::min(request.linger_s, kLingerMax));
  connection->identified = true;
  had_node = true;
  return {};
}

KeeperReply Keeper::Core::keep(const std::string& name, Fd file) {
  struct stat facts {};
  if (!file || ::fstat(file.get(), &facts) != 0 || !S_ISREG(facts.st_mode)) {
    return refuse(StatusCode::kInvalidArgument, "the request has no file");
  }
  const bool known = std::any_of(files.begin(), files.end(),
                                 [&](const StoredFile& each) { return each.name == name; });
  if (known) return refuse(StatusCode::kAlreadyExists, name + " is stored already");
  if (files.size() >= kKeptFilesMax) {
    return refuse(StatusCode::kResourceExhausted, "the keeper holds 65536 files, the limit");
  }
  files.push_back({name, std::move(file)});
  return {};
}

KeeperReply Keeper::Core::execute(Connection* connection, const KeeperRequest& request, Fd file,
                                  const Fd** attached) {
  if (request.verb == KeeperVerb::hello) return hello(request, connection);
  if (!connection->identified) {
    return refuse(StatusCode::kFailedPrecondition, "send hello first");
  }
  switch (request.verb) {
    case KeeperVerb::keep:
      return keep(request.name, std::move(file));
    case KeeperVerb::forget:
      std::erase_if(files, [&](const StoredFile& each) { return each.name == request.name; });
      return {};
    case KeeperVerb::take:
      if (request.index >= files.size()) return refuse(StatusCode::kNotFound, "");
      *attached = &files[request.index].file;
      return {StatusCode::kOk, files[request.index].name};
    default:
      files.clear();
      return {};
  }
}

namespace {

bool owner_of(const std::string& text, std::array<std::byte, 16>* owner) {
  if (text.size() != 2 * owner->size()) return false;
  for (size_t i = 0; i < owner->size(); ++i) {
    uint8_t value = 0;
    const char* const digits = text.data() + 2 * i;
    if (std::from_chars(digits, digits + 2, value, 16).ptr != digits + 2) return false;
    (*owner)[i] = std::byte{value};
  }
  return true;
}

int fail(const std::string& why) {
  std::fprintf(stderr, "terraced --keeper: %s\n", why.c_str());
  return 1;
}

void serve_until_signal(Keeper* keeper) {
  sigset_t ends;
  ::sigemptyset(&ends);
  for (const int each : {SIGTERM, SIGINT, SIGHUP}) ::sigaddset(&ends, each);
  (void)::sigprocmask(SIG_BLOCK, &ends, nullptr);
  const Fd stop(::signalfd(-1, &ends, SFD_CLOEXEC));
  keeper->serve(stop.get());
}
}  // namespace

std::string keeper_owner_text(const std::array<std::byte, 16>& owner) {
  static constexpr char kDigits[] = "0123456789abcdef";
  std::string text;
  for (const std::byte byte : owner) {
    text += kDigits[std::to_integer<size_t>(byte >> 4)];
    text += kDigits[std::to_integer<size_t>(byte & std::byte{15})];
  }
  return text;
}

int run_keeper_program(int count, const char* const* arguments) {
  KeeperOptions options;
  uint32_t linger_s = 0;
  options.stays = count == 1;
  if (!options.stays && (count != 3 || !owner_of(arguments[1], &options.owner)))
    return fail("SOCKET [OWNER_HEX LINGER_S]");
  if (!options.stays) {
    const char* const end = arguments[2] + std::strlen(arguments[2]);
    if (std::from_chars(arguments[2], end, linger_s).ptr != end)
      return fail("LINGER_S is not a number");
  }
  options.socket = arguments[0];
  options.linger = seconds(options.stays ? kLingerMax : std::min(linger_s, kLingerMax));
  raise_descriptor_limit();
  auto keeper = Keeper::listen(options);
  if (!keeper.ok()) return fail(keeper.status().to_string());
  if (options.stays) {
    serve_until_signal(&*keeper);
    return 0;
  }
  const pid_t server = ::fork();
  if (server < 0) return fail("fork: " + std::string(std::strerror(errno)));
  if (server > 0) return 0;  // the child listens already, so the parent's caller may connect
  (void)::setsid();
  std::ignore = ::chdir("/");
  // Otherwise a reader of the node's output would never see its end.
  const Fd null(::open("/dev/null", O_RDWR | O_CLOEXEC));
  for (const int standard : {STDIN_FILENO, STDOUT_FILENO, STDERR_FILENO}) {
    (void)::dup2(null.get(), standard);
  }
  serve_until_signal(&*keeper);
  return 0;
}
}  // namespace terrace
