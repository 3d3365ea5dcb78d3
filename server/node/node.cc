#include "server/node/node.h"

#include <atomic>
#include <thread>

#include "base/loop/period.h"
#include "base/system/cpu.h"
#include "base/system/log.h"
#include "base/system/prng.h"
#include "base/system/thread_name.h"
#include "server/node/cluster/heartbeat_link.h"
#include "server/node/cluster/link_reports.h"
#include "server/node/cluster/node_purges.h"
#include "server/node/cluster/node_tenants.h"
#include "server/node/cluster/prompt_advisor.h"
#include "server/node/config/node_devices.h"
#include "server/node/config/open_accelerator.h"
#include "server/node/config/open_index_service.h"
#include "server/node/config/open_shared_medium.h"
#include "server/node/control/control_service.h"
#include "server/node/control/node_problems.h"
#include "server/node/events/node_events.h"
#include "server/node/learning/open_controller_link.h"
#include "server/node/learning/prompt_observer.h"
#include "server/node/log_data_path.h"
#include "server/node/metrics/metrics.h"
#include "server/node/requests/index_scan_queue.h"
#include "server/node/requests/router.h"
#include "server/node/session_limits.h"
#include "server/node/shutdown_step.h"
#include "server/node/slab_exporter.h"
#include "server/node/views/device_loan_table.h"
#include "server/node/views/view_table.h"
#include "server/node/warm_restart/warm_recovery.h"
#include "server/service/listen_port.h"
#include "server/service/server_credentials.h"
#include "server/service/service_notifier.h"
#include "storage/maintenance/memory_check.h"
#include "storage/maintenance/store_admin.h"
#include "storage/types/admin_jobs.h"
#include "transport/rdma/rdma_transport.h"
#include "transport/shm/shm_transport.h"
#include "transport/tcp/tcp_transport.h"
#include "transport/transport_set.h"

namespace terrace {
namespace {

constexpr Nanos kTurn = milliseconds(10);

/// Turns the loop meanwhile, because running gRPC calls wait for it.
void close_control(std::unique_ptr<ControlServer>* control, Loop* loop) {
  std::atomic<bool> closed{false};
  std::thread closer([control, &closed] {
    name_this_thread("close-control");
    control->reset();
    closed.store(true);
  });
  while (!closed.load()) loop->turn(milliseconds(10));
  closer.join();
}
}  // namespace

/// Never destroyed, because a hanging call of the shared tier may use it after the node has ended.
const Clock* machine_clock() {
  static const SystemClock* const clock = new SystemClock;
  return clock;
}

/// Members are declared in the order in which they start, and are destroyed in reverse.
class Node::Core {
 public:
  explicit Core(const NodeConfig& node_config) : config(node_config) {}
  Status start();
  void run();
  void shut_down();

  NodeConfig config;
  NodeCounters counters;
  NodeContext context;
  std::unique_ptr<ServerCredentials> credentials;
  std::unique_ptr<Loop> loop;
  std::unique_ptr<DirectoryLock> lock;
  std::unique_ptr<NodeDevices> devices;
  std::unique_ptr<MetadataStore> metadata;
  std::unique_ptr<NamespaceTable> namespaces;
  std::unique_ptr<WarmRecovery> warm;
  std::unique_ptr<ViewBoard> board;
  std::unique_ptr<ChunkStore> store;
  std::unique_ptr<NodeEvents> events;
  std::unique_ptr<PromptObserver> prompts;
  std::unique_ptr<PromptAdvisor> advisor;
  std::unique_ptr<LinkReports> reports;
  std::unique_ptr<NodeTenants> tenants;
  std::unique_ptr<NodePurges> purges;
  NodeProblems problems{&context};
  std::unique_ptr<Pacer> pacer;
  std::unique_ptr<ScanQueue> scans;
  std::unique_ptr<Router> router;
  std::unique_ptr<IoThreads> io_threads;  // null: the loop moves and checks all bytes itself
  std::unique_ptr<TcpTransport> tcp;
  std::unique_ptr<ViewTable> views;  // null without shared memory, like the next three
  std::unique_ptr<DeviceLoanTable> device_loans;
  std::unique_ptr<SlabExporter> slabs;
  std::unique_ptr<ShmTransport> shm;
  std::unique_ptr<RdmaTransport> rdma;  // null without RDMA
  std::unique_ptr<TransportSet> transports;
  std::unique_ptr<ControllerLink> fleet;   // null without a controller
  std::unique_ptr<HeartbeatLink> cluster;  // null without `join`
  std::unique_ptr<IndexService> index;     // null without `dev`, and with the option index
  std::unique_ptr<ControlServer> control;
  std::unique_ptr<MetricsServer> metrics;
  uint16_t data_port = 0;
  Timer second_timer{[this] { each_second(); }};

 private:
  Status start_io_threads(Loop::Options options);
  Status open_data_directory();
  Status open_store();
  StatusOr<std::shared_ptr<SharedMedium>> open_shared();
  Status open_ports();
  TransportMetrics transport_metrics() const {
    TransportMetrics all{.tcp = &tcp->metrics()};
    if (shm != nullptr) all.shm = &shm->metrics();
    if (shm != nullptr) all.views = &views->metrics();
    if (shm != nullptr) all.device_borrowers = &device_loans->borrowers();
    if (rdma != nullptr) all.rdma = &rdma->metrics();
    return all;
  }
  Status open_rdma();
  void on_slab_memory(uint32_t slab, std::span<std::byte> memory, bool present);
  /// Returns the name of its socket.
  StatusOr<std::string> open_shm(uint64_t boot_id,
                                 std::function<bool(std::span<const std::byte, 16>)> expected);
  void recover_rules();
  void each_second();
  void drain();
};

Status Node::Core::start() {
  // Before the store opens, which may take long.
  TERRACE_RETURN_IF_ERROR(check_ports(
      config.listen_host, {{"control-port", config.control_port},
                           {"data-port", config.data_port},
                           {"metrics-port", config.metrics ? config.metrics_port : uint16_t{0}}}));
  TERRACE_ASSIGN_OR_RETURN(credentials, ServerCredentials::start(config, apply_file));
  Loop::Options options;
  options.ring_entries = 4096;
  options.poll_for = config.poll_for;
  TERRACE_ASSIGN_OR_RETURN(options.cpus, parse_cpu_list(config.cpus));
  config.store.numa_node = numa_node_of(options.cpus);
  TERRACE_ASSIGN_OR_RETURN(loop, Loop::create(options, machine_clock()));
  TERRACE_RETURN_IF_ERROR(start_io_threads(options));
  log_data_path(*loop, io_threads.get(), count_cpus(options.cpus));
  if (!config.store.data_directory.empty()) TERRACE_RETURN_IF_ERROR(open_data_directory());
  namespaces = std::make_unique<NamespaceTable>(metadata.get(), config.store.data_directory,
                                                config.namespaces_per_tenant_max);
  TERRACE_RETURN_IF_ERROR(namespaces->recover());
  TERRACE_RETURN_IF_ERROR(open_store());
  context.config = &config;
  context.credentials = credentials.get();
  context.loop = loop.get();
  context.io_threads = io_threads.get();
  context.store = store.get();
  context.namespaces = namespaces.get();
  context.counters = &counters;
  events = std::make_unique<NodeEvents>(store.get(), namespaces.get(), machine_clock());
  context.events = events.get();
  prompts = std::make_unique<PromptObserver>(loop.get(), store.get());
  context.prompts = prompts.get();
  advisor = std::make_unique<PromptAdvisor>(store.get(), loop.get(), config.store.data_directory);
  context.advisor = advisor.get();
  reports = std::make_unique<LinkReports>(loop.get());
  context.reports = reports.get();
  context.problems = &problems;
  recover_rules();
  PacerOptions pacing;
  pacing.window_bytes = config.wire_window_bytes;
  for (const TenantConfig& tenant : config.tenants) {
    if (tenant.limit > 0) pacing.tenant_bytes_per_s_max[tenant.name] = tenant.limit;
  }
  pacer = std::make_unique<Pacer>(loop.get(), std::move(pacing));
  context.pacer = pacer.get();
  scans = std::make_unique<ScanQueue>(loop.get());
  context.scans = scans.get();
  each_second();
  return open_ports();
}

/// The maximum ages come first, because the recovery of the purges erases by them too.
void Node::Core::recover_rules() {
  const auto domain_of = [this](const std::string& tenant) {
    return namespaces->domain_of(tenant);
  };
  const auto with_namespaces = [this] {
    std::set<std::string> names;
    for (const auto& ns : namespaces->all()) names.insert(ns->tenant);
    return names;
  };
  tenants = std::make_unique<NodeTenants>(NodeTenants::Parts{
      &config, loop.get(), credentials.get(), store.get(), domain_of, with_namespaces});
  tenants->recover();
  purges = std::make_unique<NodePurges>(config, loop.get(), &store->purger());
  context.purges = purges.get();
  purges->recover();
}

Status Node::Core::start_io_threads(Loop::Options options) {
  const uint32_t threads = io_threads_for(config.io_threads, count_cpus(options.cpus));
  config.size_for(threads);
  options.poll_for = Nanos(0);
  TERRACE_ASSIGN_OR_RETURN(io_threads, IoThreads::start(threads, options, machine_clock()));
  return ok_status();
}

void Node::Core::each_second() {
  FaultLog::write_due();
  if (metadata != nullptr) problems.note_index_repairs(metadata->log_repairs());
  if (!context.draining) (void)problems.update();
  loop->arm(&second_timer, next_period_start(loop->now(), seconds(1)));
}

Status Node::Core::open_data_directory() {
  TERRACE_ASSIGN_OR_RETURN(DirectoryLock taken,
                           DirectoryLock::acquire(config.store.data_directory));
  lock = std::make_unique<DirectoryLock>(std::move(taken));
  TERRACE_ASSIGN_OR_RETURN(devices, NodeDevices::open(config.store, lock->uuid(), loop.get()));
  MetadataStore::Options rows;
  rows.path = config.store.metadata_path();
  TERRACE_ASSIGN_OR_RETURN(metadata, MetadataStore::open(rows, loop.get()));
  return ok_status();
}

Status Node::Core::open_store() {
  TERRACE_ASSIGN_OR_RETURN(warm,
                           WarmRecovery::open(config, lock == nullptr ? Uuid() : lock->uuid()));
  // Begins with the time, so that no counter repeats a value of an earlier run.
  constexpr unsigned kTicksPerSecondBits = 20;
  TERRACE_ASSIGN_OR_RETURN(
      ViewBoard made,
      warm->recover_view_board(static_cast<uint64_t>(unix_seconds()) << kTicksPerSecondBits));
  board = std::make_unique<ViewBoard>(std::move(made));
  TERRACE_ASSIGN_OR_RETURN(const std::shared_ptr<SharedMedium> shared, open_shared());
  std::shared_ptr<Accelerator> accelerator;
  if (config.store.hbm_bytes > 0) {
    TERRACE_ASSIGN_OR_RETURN(accelerator, open_accelerator(config.hbm_device));
  }
  RetainedSlabs retained = warm->recover_slabs(*namespaces);
  const bool device_on_host = config.store.hbm_bytes > 0 && config.hbm_device == "host";
  TERRACE_RETURN_IF_ERROR(
      check_memory(memory_need(config.store, retained, device_on_host), memory_left()));
  std::vector<NvmeDevice> nvme;
  if (devices != nullptr) nvme = devices->all();
  TERRACE_ASSIGN_OR_RETURN(
      store, ChunkStore::open(config.store, loop.get(), std::move(nvme), metadata.get(), shared,
                              std::move(retained), std::move(accelerator)));
  store->use_io_threads(io_threads.get());
  if (!config.hbm_tenant.empty()) store->keep_hbm_for(namespaces->domain_of(config.hbm_tenant));
  namespaces->never_reuse(store->highest_namespace());
  for (const auto& ns : namespaces->all()) introduce_namespace(*ns, *namespaces, store.get());
  return ok_status();
}

/// Null: the node has no shared tier.
StatusOr<std::shared_ptr<SharedMedium>> Node::Core::open_shared() {
  if (!config.store.has_shared()) return std::shared_ptr<SharedMedium>();
  return open_shared_medium(config.store, machine_clock());
}

Status Node::Core::open_ports() {
  router = std::make_unique<Router>(&context);
  transports = std::make_unique<TransportSet>(loop.get());
  context.transport = transports.get();
  const auto expected = [this](std::span<const std::byte, 16> s) { return router->expects(s); };
  config.transports.tcp.payload_bytes_max = kLongFrameBytesMax;
  config.transports.use(io_threads.get());
  TcpOptions tcp_options = config.transports.tcp;
  if (credentials->tls() != nullptr) tcp_options.tls = [this] { return credentials->tls(); };
  tcp = std::make_unique<TcpTransport>(loop.get(), router.get(), tcp_options);
  transports->add(TransportKind::tcp, tcp.get());
  TERRACE_ASSIGN_OR_RETURN(Fd bound, open_port("data-port", config.listen_host, config.data_port));
  TERRACE_ASSIGN_OR_RETURN(data_port, tcp->listen(std::move(bound), expected));
  ControlServer::Facts facts;
  facts.node_id = config.node_id;
  secure_random(std::as_writable_bytes(std::span(&facts.boot_id, 1)));
  facts.data_port = data_port;
  if (config.shm) {
    TERRACE_ASSIGN_OR_RETURN(facts.shm_socket, open_shm(facts.boot_id, expected));
  }
  if (config.rdma) TERRACE_RETURN_IF_ERROR(open_rdma());
  store->on_slab_memory([this](uint32_t slab, std::span<std::byte> memory, bool present) {
    on_slab_memory(slab, memory, present);
  });
  facts.started = loop->now();
  TERRACE_ASSIGN_OR_RETURN(fleet, open_controller_link(config, loop.get(), store.get()));
  if (fleet != nullptr) facts.controller = fleet->service();
  context.fleet = fleet == nullptr ? nullptr : &fleet->metrics();
  if (!config.join.empty()) {
    cluster = std::make_unique<HeartbeatLink>(config, loop.get(), advisor.get(), purges.get(),
                                              tenants.get(), [this] { store->share_all(); });
  }
  context.cluster = cluster.get();
  index = open_index_service(config, credentials.get(), machine_clock());
  if (index != nullptr) facts.index = index->calls();
  context.index = index.get();
  TERRACE_ASSIGN_OR_RETURN(control, ControlServer::start(&context, router.get(), facts));
  if (cluster != nullptr) cluster->start(control->port(), facts.boot_id, index != nullptr);
  if (config.metrics) {
    TERRACE_ASSIGN_OR_RETURN(metrics, MetricsServer::start(&context, transport_metrics()));
  }
  return ok_status();
}

Status Node::Core::open_rdma() {
  RdmaOptions options = config.transports.rdma;
  TERRACE_ASSIGN_OR_RETURN(options.near_cpus, parse_cpu_list(config.cpus));
  TERRACE_ASSIGN_OR_RETURN(rdma, RdmaTransport::create(loop.get(), router.get(), options));
  for (const RdmaPortReport& port : rdma->ports()) {
    log_info("event=rdma_port port={} state=\"{}\"", port.name, port.text);
    if (port.active) warn_of_few_rdma_peers(config, port);
  }
  transports->add(TransportKind::rdma, rdma.get());
  context.rdma = rdma.get();
  if (!store->staging_memory().empty()) rdma->expect_memory(store->staging_memory());
  return ok_status();
}

/// The memory of a slab was allocated, or is about to be released.
void Node::Core::on_slab_memory(uint32_t slab, std::span<std::byte> memory, bool present) {
  if (present) return transports->expect_memory(memory);
  if (slabs != nullptr) slabs->slab_removed(slab, shm.get());
  transports->forget_memory(memory);
}

StatusOr<std::string> Node::Core::open_shm(
    uint64_t boot_id, std::function<bool(std::span<const std::byte, 16>)> expected) {
  ShmOptions options = config.transports.shm;
  options.same_user_allowed = config.dev;
  ViewOptions viewing;
  viewing.bytes_max =
      config.view_bytes_max != 0 ? config.view_bytes_max : config.store.dram_bytes / 4;
  viewing.device_bytes_max = config.store.hbm_bytes / 4;
  viewing.hold_max = config.view_hold_max;
  viewing.grace = config.view_grace;
  views = std::make_unique<ViewTable>(loop.get(), board.get(), viewing);
  context.views = views.get();
  device_loans = std::make_unique<DeviceLoanTable>(loop.get(), transports.get(), config.view_grace);
  context.device_loans = device_loans.get();
  store->on_quarantine([this](const ChunkKey& key) { views->revoke_object(key); });
  store->on_device_recall([this](uint64_t loan) {
    views->revoke_device();
    device_loans->recall(loan);
  });
  store->admin().on_resized([this](const ResizePass& pass) {
    if (config.view_bytes_max == 0 && pass.tier == Tier::dram) views->limit(pass.bytes / 4);
    if (pass.tier == Tier::hbm) views->limit_device(pass.bytes / 4);
  });
  slabs = std::make_unique<SlabExporter>(store.get(), router.get(), board.get());
  shm = std::make_unique<ShmTransport>(loop.get(), router.get(), options, slabs.get());
  transports->add(TransportKind::shm, shm.get());
  context.shm = shm.get();
  std::string name = config.shm_socket;
  if (name.empty()) name = "@terrace-" + std::to_string(boot_id);
  TERRACE_RETURN_IF_ERROR(shm->listen(name, std::move(expected)));
  return name;
}

void Node::Core::run() {
  ServiceNotifier notifier(config.systemd, loop.get());
  loop->run();
  notifier.stopping();
  log_info("event=draining operations={}", counters.operations_in_flight.get());
  drain();
}

/// Waits for running operations; new ones are refused.
void Node::Core::drain() {
  context.draining = true;
  const Nanos until = loop->now() + config.drain_timeout;
  while (counters.operations_in_flight.get() > 0 && loop->now() < until) loop->turn(kTurn);
  loop->turn(Nanos(0));  // sends the last replies
  // Engines that read device memory get the same grace period as clients whose views are revoked.
  store->call_device_back();
  const Nanos grace = loop->now() + config.view_grace;
  while (device_loans != nullptr && device_loans->borrowers().get() > 0 && loop->now() < grace) {
    loop->turn(kTurn);
  }
}

/// Also called after a start that failed.
void Node::Core::shut_down() {
  if (loop == nullptr) return;
  context.draining = true;
  metrics.reset();
  if (control != nullptr) close_control(&control, loop.get());
  index.reset();
  cluster.reset();
  purges.reset();
  tenants.reset();
  fleet.reset();
  close_part(transports.get(), loop.get(), "transports");
  close_part(router.get(), loop.get(), "sessions");
  if (store != nullptr) store->on_slab_memory(nullptr);
  transports.reset();
  tcp.reset();
  shm.reset();
  rdma.reset();
  slabs.reset();
  if (store != nullptr) {
    store->on_quarantine(nullptr);
    store->on_device_recall(nullptr);
    store->admin().on_resized(nullptr);
  }
  device_loans.reset();
  if (views != nullptr) views->close();
  views.reset();
  router.reset();
  reports.reset();
  scans.reset();
  pacer.reset();
  if (advisor != nullptr) advisor->save_hints();
  prompts.reset();
  // Much of a large DRAM tier may be unwritten.
  close_part(store.get(), loop.get(), "store", [this] {
    return store->metrics().demotions.get() + store->metrics().shared.publishes.get();
  });
  events.reset();
  store.reset();
  metadata.reset();
  loop->disarm(&second_timer);
  loop->turn(Nanos(0));
}

StatusOr<std::unique_ptr<Node>> Node::start(const NodeConfig& config) {
  auto core = std::make_unique<Core>(config);
  const Status started = core->start();
  if (!started.ok()) {
    core->shut_down();
    return started;
  }
  return std::unique_ptr<Node>(new Node(std::move(core)));
}

Node::Node(std::unique_ptr<Core> core) : core_(std::move(core)) {}
Node::~Node() {
  core_->shut_down();
}

void Node::run() {
  core_->run();
}
void Node::stop() {
  core_->loop->stop();
}
uint16_t Node::control_port() const {
  return core_->control->port();
}
uint16_t Node::data_port() const {
  return core_->data_port;
}
uint16_t Node::metrics_port() const {
  return core_->metrics == nullptr ? uint16_t{0} : core_->metrics->port();
}
}  // namespace terrace
