#include "server/node/config/config_option.h"

#include <algorithm>
#include <array>
#include <charconv>

#include "base/text/ascii.h"
#include "server/node/config/config.h"

namespace terrace {
namespace {

/// One of several words, in any letter case. NodeConfig::validate() checks it.
Option choice(const std::string& name, const std::string& help, std::string* target) {
  Option option = text(name, help, target);
  option.set = [set = option.set](const std::string& value) { return set(lower_case(value)); };
  return option;
}

Option policy(PolicyKind* target) {
  const auto set = [target](const std::string& value) -> Status {
    TERRACE_ASSIGN_OR_RETURN(*target, policy_kind_of(lower_case(value)));
    return ok_status();
  };
  return {"policy",
          "Eviction policy: learned, value or lru. The first two keep the objects that save the "
          "most computation",
          set, [target] { return std::string("\"") + name_of(*target) + '"'; }};
}

Option node_id_option(NodeConfig* c) {
  Option option = text("node-id",
                       "Name of the node in metrics and in the output of terrace. With join the "
                       "default is its advertised HOST:PORT",
                       &c->node_id);
  option.set = [c, set = option.set](const std::string& value) {
    c->node_id_given = true;
    return set(value);
  };
  return option;
}

Option weight_option(double* target) {
  const auto set = [target](const std::string& value) {
    double parsed = 0;
    const char* const end = value.data() + value.size();
    const auto [stop, failure] = std::from_chars(value.data(), end, parsed);
    if (failure != std::errc() || stop != end ||
        !(parsed == 0 || (parsed >= 1e-3 && parsed <= 1e6))) {
      return bad_value("weight", value, "want a number from 0.001 to 1000000, or 0");
    }
    *target = parsed;
    return ok_status();
  };
  const auto show = [target] {
    std::array<char, 32> digits{};
    return std::string(
        digits.data(),
        std::to_chars(digits.begin(), digits.end(), *target, std::chars_format::fixed).ptr);
  };
  return {
      "weight",
      "The node's share of new conversations, relative to other nodes. 0: its DRAM and NVMe in GiB",
      set,
      show,
      /*flag=*/false,
      /*fraction=*/true};
}

std::vector<Option> nvme_options(StoreConfig* s) {
  return {
      bytes("nvme-bytes",
            "Size of each data file that is created, up to 16 TiB. An existing one keeps its size",
            &s->nvme_bytes),
      text("data-file",
           "Up to 16 files or block devices, comma-separated. Empty: a file in data_directory",
           &s->data_file),
      boolean("format-block-device", "Take over block devices without Terrace data. Erases them",
              &s->format_block_device),
      bytes("nvme-write-budget-gib-per-day",
            "Write budget of all devices together, for endurance. 0: none",
            &s->nvme_write_budget_gib_per_day, kGiB),
      number(
          "write-filter-loss-permille",
          "Further computing, in thousandths, that may pay for fewer writes. 0: write every save",
          &s->write_filter_loss_permille),
      boolean("forget-missing-devices", "At start, drop the objects of devices that are missing",
              &s->forget_missing_devices),
      duration("checkpoint-write-delay-s",
               "Delay of the write-back of a checkpoint, which a later turn may replace",
               &s->checkpoint_write_delay),
  };
}

std::vector<Option> shared_options(StoreConfig* s) {
  return {
      text("shared-directory", "Directory of the shared tier, on a shared file system. Empty: none",
           &s->shared_directory),
      text("shared-s3",
           "S3 bucket of the shared tier, instead of a directory: "
           "http[s]://HOST[:PORT]/BUCKET[/PREFIX]. Empty: none",
           &s->shared_s3.url),
      text("shared-s3-region", "Region for which requests are signed", &s->shared_s3.region),
      boolean("shared-s3-path-style",
              "Put the bucket's name into the path of a request. false: into the host name",
              &s->shared_s3.path_style),
      text("shared-s3-credentials-file",
           "Credentials file in the format of the AWS CLI. Empty: the AWS_* variables",
           &s->shared_s3.credentials_file),
      text("shared-s3-profile", "Profile in shared_s3_credentials_file", &s->shared_s3.profile),
      text("shared-s3-ca-file", "CA certificates for the S3 server. Empty: those of the system",
           &s->shared_s3.ca_file),
      bytes("shared-bytes-max",
            "Size of the shared tier, for all nodes together. Required with a shared tier",
            &s->shared_bytes_max),
      number("shared-threads",
             "Limit of concurrent calls to the shared tier, up to 64. Background work uses half of "
             "them",
             &s->shared_threads),
      bytes("shared-read-bytes",
            "Size of a read from the shared tier. It includes a prompt's neighbouring objects",
            &s->shared_read_bytes),
      duration("shared-timeout-ms",
               "Deadline of a call to the shared tier, plus 1 s for each 16 MiB",
               &s->shared_timeout),
      duration("shared-list-period-ms",
               "Interval for reading what other nodes have written to the shared tier",
               &s->shared_list_period),
      duration("shared-sweep-period-ms",
               "Interval of the sweeps, which repair the shared tier and evict from it",
               &s->shared_sweep_period),
      duration("shared-generate-lease-ms",
               "Time until another node may compute the chunk of a node that died",
               &s->shared_generate_lease),
      duration("shared-grace-s",
               "Time after its last use in which the shared tier does not evict a durable object",
               &s->shared_grace),
  };
}

/// Quotas of namespaces, and the records about removed objects and their use.
std::vector<Option> namespace_and_history_options(NodeConfig* c) {
  StoreConfig* const s = &c->store;
  return {
      number(
          "namespaces-per-tenant-max",
          "Namespaces of one tenant, up to 65536. A further one retires the tenant's idle models",
          &c->namespaces_per_tenant_max),
      duration("namespace-idle-s",
               "Time after which the node drops an empty namespace that no client has open",
               &c->namespace_idle),
      bytes("namespace-bytes-max",
            "Quota of each namespace, with headers and padding to 4 KiB. New objects evict older "
            "ones. 0: none",
            &s->namespace_bytes_max),
      bytes("namespace-pinned-bytes-max",
            "Quota of each namespace's pinned objects. 0: 1/8 of the larger of DRAM and NVMe",
            &c->namespace_pinned_bytes_max),
      bytes("tenant-bytes-max", "Quota of each tenant, counted as namespace_bytes_max. 0: none",
            &s->tenant_bytes_max),
      bytes("tenant-pinned-bytes-max",
            "Quota of each tenant's pinned objects. 0: twice that of a namespace",
            &s->tenant_pinned_bytes_max),
      bytes("pinned-bytes-max", "Quota of all pinned objects. 0: twice that of a tenant",
            &s->pinned_bytes_max),
      duration("uses-period-s", "Interval for saving reuse statistics, up to 86400. 0 disables it",
               &s->uses_period),
      bytes("departures-bytes",
            "Size of the removal log, about 110 bytes an entry, up to 1 GiB. 0 disables it",
            &s->departures_bytes),
  };
}

std::vector<Option> warm_recovery_options(NodeConfig* c) {
  return {
      choice("warm-restart", "What holds DRAM while no node runs: off, keeper, systemd or auto",
             &c->warm_restart),
      text("keeper-socket", "Socket of the keeper process. Empty: KEEPER in data_directory",
           &c->keeper_socket),
      duration("keeper-linger-s", "Time that the keeper waits for the next node, up to 7 days",
               &c->keeper_linger),
  };
}

std::vector<Option> memory_options(NodeConfig* c) {
  StoreConfig* const s = &c->store;
  return {
      bytes("dram-bytes", "Size of the DRAM tier: a multiple of 64 MiB, or 1 to 63 MiB",
            &s->dram_bytes),
      bytes("slab-bytes",
            "Slab size: 1 to 63 MiB, or a multiple of 64 MiB up to 1 GiB. 0: 1/8 of DRAM, 4 to "
            "256 MiB",
            &s->slab_bytes),
      boolean("huge-pages", "Use reserved huge pages if the host has them", &s->huge_pages),
      boolean("transparent-huge-pages", "Ask for transparent huge pages where none are reserved",
              &s->transparent_huge_pages),
      boolean("lock-memory", "Lock the DRAM tier in memory if RLIMIT_MEMLOCK allows it",
              &s->lock_memory),
      bytes("hbm-bytes",
            "GPU memory for second copies of popular objects, taken at start: a multiple of 2 MiB. "
            "0: no HBM tier",
            &s->hbm_bytes),
      choice("hbm-device", "GPU of the HBM tier. The value host is for tests", &c->hbm_device),
      text("hbm-tenant",
           "Keep only this tenant's objects in HBM, and let its engines map them. Empty: all "
           "tenants",
           &c->hbm_tenant),
  };
}

std::vector<Option> thread_options(NodeConfig* c) {
  return {
      text("cpus",
           "CPUs of the data loop, as 0-3,8. DRAM is allocated on their NUMA node. Empty: any",
           &c->cpus),
      number("io-threads",
             "Threads that move and check bytes for the data loop, up to 64. 1: the loop itself. "
             "0: by the number of CPUs",
             &c->io_threads),
      duration(
          "poll-us",
          "Busy-polling time of the data loop before it sleeps, up to 1 s. Needs a core of its own",
          &c->poll_for),
  };
}

std::vector<Option> tls_options(NodeConfig* c) {
  return {
      text("tls-certificate",
           "Use TLS: PEM file with the certificate, then its intermediate ones. Empty: off",
           &c->tls_certificate),
      text("tls-key", "PEM file with the key of tls_certificate", &c->tls_key),
      text("tls-client-ca",
           "Accept only clients with a certificate that these CAs signed. Empty: all clients",
           &c->tls_client_ca),
      boolean("unencrypted-rdma", "Accept RDMA sessions with TLS on. Their data is not encrypted",
              &c->unencrypted_rdma),
  };
}

std::vector<Option> controller_options(NodeConfig* c) {
  return {
      text("join",
           "Join the cluster of these controllers, and learn with it: HOST[:PORT], "
           "comma-separated. Empty: none",
           &c->join),
      text("advertise",
           "HOST[:PORT] at which clients reach the control port. Empty: listen_host, or for all "
           "addresses the name of the host",
           &c->advertise),
      weight_option(&c->weight),
      text("failure-domain",
           "Name of the nodes that may fail together, such as a rack. Empty: the node alone",
           &c->failure_domain),
      text("index",
           "HOST[:PORT] of an index service, which clients learn from this node. Empty: none, or "
           "with dev one inside the node",
           &c->index),
      text("controller",
           "Learn with these controllers, but join no cluster: HOST:PORT, comma-separated. Empty: "
           "none",
           &c->controller),
      duration("controller-period-ms", "Interval for exchanging what the node has learned",
               &c->controller_period),
      text("controller-token-file", "File with the token for the controllers. Empty: no token",
           &c->controller_token_file),
      text("controller-ca",
           "Use TLS to the controllers: PEM file with the CAs of their certificates. Empty: off",
           &c->controller_ca),
  };
}

std::vector<Option> session_options(NodeConfig* c) {
  return {
      number("sessions-max", "Limit of concurrent sessions", &c->sessions_max),
      number("operations-in-flight-max",
             "Limit of concurrent operations. Puts may use 6/8 of them, and prefetches 7/8",
             &c->operations_in_flight_max),
      bytes("fetch-window-bytes",
            "Read-ahead of one fetch, 1 MiB to 1 GiB. 0: 16 MiB, or 64 MiB with I/O threads",
            &c->fetch_window_bytes),
      bytes("wire-window-bytes",
            "Bytes in flight to and from all clients, 2 MiB to 1 GiB. Priorities share it. 0: 16 "
            "MiB, or 64 MiB for each I/O thread",
            &c->wire_window_bytes),
      bytes("view-bytes-max",
            "DRAM that views may pin. One client may pin half of it. 0: 1/4 of DRAM",
            &c->view_bytes_max),
      duration("view-hold-max-ms",
               "Age from which the node may revoke a view to make room for another view",
               &c->view_hold_max),
      duration("view-grace-ms", "Time between revoking a view and reusing its memory",
               &c->view_grace),
      duration("lease-max-ms", "Longest lease that a client may take on an object", &c->lease_max),
      duration("operation-deadline-max-ms", "Longest deadline of an operation",
               &c->operation_deadline_max),
      duration("drain-timeout-ms", "Time that running operations get to finish at a clean stop",
               &c->drain_timeout),
  };
}

Option option_for_node(const TransportOption& from) {
  std::string name = from.name;
  std::ranges::replace(name, '_', '-');
  const auto set = [name, set = from.set](const std::string& value) {
    const Status status = set(value);
    return status.ok() ? status : bad_value(name, value, status.message());
  };
  const auto quoted = [show = from.show] { return quoted_toml(show()); };
  return {name, from.help, set, from.kind == TransportOption::Kind::text ? quoted : from.show,
          from.kind == TransportOption::Kind::flag};
}

std::vector<Option> transport_options(NodeConfig* c) {
  std::vector<Option> all;
  for (const TransportOption& each : option_table(&c->transports)) {
    all.push_back(option_for_node(each));
  }
  return all;
}

std::vector<Option> store_options(StoreConfig* s) {
  return {
      text("data-directory",
           "Directory of the index and of the default data file. Empty: no NVMe tier",
           &s->data_directory),
      bytes("staging-bytes",
            "Buffers for reads from NVMe, at least 4 MiB. One session may use 1/4. 0: 64 MiB for "
            "each device",
            &s->staging_bytes),
      policy(&s->policy),
      number("watermark-permille",
             "Share of each tier that eviction keeps free, in thousandths, up to 20",
             &s->watermark_permille),
      number("promote-hits",
             "Reads from NVMe after which an object is promoted to DRAM, up to 255. 0: never",
             &s->promote_hits),
      boolean("write-through",
              "Also write objects put with durability memory to NVMe, in the background",
              &s->write_through),
      number("puts-in-flight-max",
             "Limit of concurrent puts. One session may have 1/8 of them, but at least 576",
             &s->puts_in_flight_max),
      number("device-reads-in-flight-max", "Limit of concurrent reads of one device, up to 4096",
             &s->device_reads_in_flight_max),
      number("device-writes-in-flight-max", "Limit of concurrent writes to one device, up to 4096",
             &s->device_writes_in_flight_max),
      duration("device-timeout-ms", "Deadline of one device request", &s->device_timeout),
      duration("scrub-period-s", "Interval between starts of scrub passes. 0 disables them",
               &s->scrub_period),
      number("scrub-mib-per-s", "Read rate of the scrubber", &s->scrub_mib_per_s),
      hours("nvme-trim-interval-hours",
            "Interval between TRIM passes on block devices, up to 8760. 0: none",
            &s->nvme_trim_interval_hours),
      boolean("demote-on-close", "At a clean stop, write objects that lie only in DRAM to NVMe",
              &s->demote_on_close),
      number("objects-max",
             "Limit of stored objects. 0: one for each 512 KiB of the tiers, as far as 1/8 of the "
             "memory holds them, and at least 20 million",
             &s->objects_max),
  };
}
}  // namespace

std::vector<Option> options_of(NodeConfig* c) {
  StoreConfig* s = &c->store;
  std::vector<Option> all = {
      node_id_option(c),
      text("listen-host", "Address on which all three ports listen", &c->listen_host),
      number("control-port",
             "Port of gRPC, for sessions, namespaces and administration. 0 picks a free port",
             &c->control_port),
      number("data-port", "Port of the data protocol. 0 picks a free port", &c->data_port),
      number("metrics-port", "Port of the Prometheus metrics. 0 picks a free port",
             &c->metrics_port),
      boolean("metrics", "Serve metrics", &c->metrics),
      boolean("rdma",
              "Accept RDMA sessions. Needs an active RDMA port and an unlimited RLIMIT_MEMLOCK",
              &c->rdma),
      boolean("shm", "Accept shared-memory sessions from clients on this host", &c->shm),
      text("shm-socket",
           "Unix socket for shared-memory sessions: a path or @name. Empty: a generated @name",
           &c->shm_socket),
      boolean("dev",
              "Accept every client without a token, as any tenant and as administrator. For tests",
              &c->dev),
      text("log-level", "debug, info, warn, error or off", &c->log_level),
  };
  for (Option& each : store_options(s)) all.push_back(std::move(each));
  for (Option& each : thread_options(c)) all.push_back(std::move(each));
  for (Option& each : tls_options(c)) all.push_back(std::move(each));
  for (Option& each : controller_options(c)) all.push_back(std::move(each));
  for (Option& each : memory_options(c)) all.push_back(std::move(each));
  for (Option& each : session_options(c)) all.push_back(std::move(each));
  for (Option& each : nvme_options(s)) all.push_back(std::move(each));
  for (Option& each : namespace_and_history_options(c)) all.push_back(std::move(each));
  for (Option& each : warm_recovery_options(c)) all.push_back(std::move(each));
  for (Option& each : shared_options(s)) all.push_back(std::move(each));
  for (Option& each : transport_options(c)) all.push_back(std::move(each));
  return all;
}
}  // namespace terrace
