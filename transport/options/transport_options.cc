#include "transport/options/transport_options.h"

#include <algorithm>
#include <bit>
#include <charconv>
#include <sstream>
#include <utility>

#include "base/limits.h"
#include "base/text/ascii.h"
#include "base/text/nearest.h"
#include "base/text/quantity.h"
#include "transport/rdma/ports/port_choice.h"
#include "transport/rdma/rdma_wire.h"

namespace terrace {
namespace {

using OptionKind = TransportOption::Kind;
constexpr int64_t kHourMs = 3'600'000;
constexpr int64_t kQueueEntriesMax = 1 << 20;

Status want(const std::string& what) {
  return error(StatusCode::kInvalidArgument, "want " + what);
}

std::string size_text(int64_t bytes) {
  for (const auto& [unit, name] : {std::pair{kGiB, " GiB"}, {kMiB, " MiB"}, {kKiB, " KiB"}}) {
    const auto each = static_cast<int64_t>(unit);
    if (bytes >= each && bytes % each == 0) return std::to_string(bytes / each) + name;
  }
  return std::to_string(bytes);
}

/// A number from `least` to `most`. The end of its name gives its unit and so its grammar.
struct OptionRange {
  std::string name;
  int64_t least = 0;
  int64_t most = 0;

  bool is_size() const { return name.find("_bytes") != std::string::npos; }
  bool is_time() const { return name.ends_with("_ms") || name.ends_with("_us"); }
  Nanos time_unit() const { return name.ends_with("_ms") ? milliseconds(1) : Nanos(1000); }
  std::string text() const {
    if (is_size()) return size_text(least) + " to " + size_text(most);
    return std::to_string(least) + " to " + std::to_string(most);
  }
  StatusOr<int64_t> parse(const std::string& given) const {
    int64_t value = 0;
    const char* const end = given.data() + given.size();
    const auto [stop, failure] = std::from_chars(given.data(), end, value);
    bool valid = failure == std::errc() && stop == end;
    if (!valid && (is_size() || is_time())) {
      const auto parsed = is_size() ? parse_size(given) : parse_duration(given, time_unit());
      valid = parsed.ok() && std::in_range<int64_t>(*parsed);
      if (valid) value = static_cast<int64_t>(*parsed);
    }
    if (valid && value >= least && value <= most) return value;
    return want((is_size() ? "a size from " : "a whole number from ") + text());
  }
};

template <class Number>
TransportOption ranged(const OptionRange& range, Number* field, const std::string& help) {
  const auto set = [range, field](const std::string& text) -> Status {
    TERRACE_ASSIGN_OR_RETURN(const int64_t value, range.parse(text));
    *field = static_cast<Number>(value);
    return ok_status();
  };
  const auto show = [field] { return std::to_string(*field); };
  return {range.name, help + ". " + range.text(), OptionKind::number, set, show, field};
}

TransportOption ranged(const OptionRange& range, Nanos* field, const std::string& help) {
  const auto set = [range, field](const std::string& text) -> Status {
    TERRACE_ASSIGN_OR_RETURN(const int64_t value, range.parse(text));
    *field = value * range.time_unit();
    return ok_status();
  };
  const auto show = [range, field] { return std::to_string(*field / range.time_unit()); };
  return {range.name, help + ". " + range.text(), OptionKind::number, set, show, field};
}

TransportOption on_or_off(const char* name, bool* field, const char* help) {
  const auto set = [field](const std::string& text) {
    const std::string word = lower_case(text);
    if (word != "true" && word != "false") return want("true or false");
    *field = word == "true";
    return ok_status();
  };
  return {name, help, OptionKind::flag, set, [field] { return *field ? "true" : "false"; }, field};
}

/// The words of a list with commas or blanks between them.
std::vector<std::string> words_of_list(std::string list) {
  std::ranges::replace(list, ',', ' ');
  std::istringstream in(list);
  std::vector<std::string> words;
  for (std::string word; in >> word;) words.push_back(word);
  return words;
}

TransportOption rdma_devices_option(std::vector<std::string>* field) {
  const auto set = [field](const std::string& text) -> Status {
    std::vector<std::string> names = words_of_list(text);
    TERRACE_RETURN_IF_ERROR(check_rdma_port_names(names));
    *field = std::move(names);
    return ok_status();
  };
  const auto show = [field] {
    std::string list;
    for (const std::string& name : *field) list += (list.empty() ? "" : ",") + name;
    return list;
  };
  return {"rdma_devices",
          "RDMA ports such as mlx5_0,mlx5_1:2, or a filter as in NCCL_IB_HCA. Empty: the nearest",
          OptionKind::text,
          set,
          show,
          field};
}

TransportOption rdma_mtu_option(uint32_t* field) {
  const auto set = [field](const std::string& text) {
    const StatusOr<uint64_t> bytes = parse_size(text);
    if (!bytes.ok() ||
        (*bytes != 0 && (*bytes < 256 || *bytes > 4096 || !std::has_single_bit(*bytes)))) {
      return want("256, 512, 1024, 2048 or 4096, or 0 for that of the port");
    }
    *field = static_cast<uint32_t>(*bytes);
    return ok_status();
  };
  return {"rdma_mtu_bytes",
          "Largest path MTU: 256, 512, 1024, 2048 or 4096. 0: that of the port",
          OptionKind::number,
          set,
          [field] { return std::to_string(*field); },
          field};
}

std::vector<TransportOption> rdma_network_options(RdmaOptions* o) {
  return {
      rdma_devices_option(&o->devices),
      ranged({"rdma_paths_max", 1, kRdmaPathsMax}, &o->paths_max, "Limit of RDMA ports in use"),
      ranged({"rdma_gid_index", -1, 255}, &o->gid_index,
             "GID index, as NCCL_IB_GID_INDEX. -1: prefer RoCE v2 with IPv4"),
      rdma_mtu_option(&o->mtu),
      ranged({"rdma_traffic_class", 0, 255}, &o->traffic_class,
             "Traffic class of RoCE packets, as NCCL_IB_TC: DSCP times 4, plus the ECN bits"),
      ranged({"rdma_service_level", 0, 15}, &o->service_level, "Service level, as NCCL_IB_SL"),
      ranged({"rdma_partition_index", 0, 65535}, &o->partition_index,
             "Index of the partition key, as NCCL_IB_PKEY"),
      on_or_off("rdma_relaxed_ordering", &o->relaxed_ordering,
                "Let the card reorder its PCIe accesses to data"),
      on_or_off("rdma_on_own_host", &o->on_own_host,
                "Let a client use RDMA in place of shared memory, to test the cards on one host"),
      ranged({"rdma_gpu_distance_max", 0, 3}, &o->gpu_distance_max,
             "What a client's port must share with the GPU to access its memory, like "
             "NCCL_NET_GDR_LEVEL. 0: a PCIe switch, 1: a host bridge, 2: a NUMA node, 3: nothing"),
      ranged({"rdma_path_retry_interval_ms", 100, kHourMs}, &o->path_retry_interval,
             "Time until a client tries a failed pair of ports again"),
      ranged({"rdma_dead_peer_timeout_ms", 10, 120'000}, &o->dead_peer_timeout,
             "Time without acknowledged packets after which a pair of ports has failed"),
      ranged({"rdma_keepalive_interval_ms", 10, kHourMs}, &o->keepalive_interval,
             "Interval between probes of a pair of ports"),
  };
}

std::vector<TransportOption> rdma_queue_options(RdmaOptions* o) {
  return {
      ranged({"rdma_peers_max", 1, kPeersMax}, &o->peers_max,
             "Limit of concurrent peers, in addition to sessions_max"),
      ranged({"rdma_receive_buffers_max", 2 * kRdmaFrameWindow, kQueueEntriesMax},
             &o->receive_buffers_max, "Buffers of 8 KiB that the peers of a port share"),
      ranged({"rdma_send_queue_bytes_max", kMiB, kGiB}, &o->send_queue_bytes_max,
             "Limit of unsent bytes for one peer"),
      ranged({"rdma_message_queue_max", 64, kQueueEntriesMax}, &o->message_queue_max,
             "Limit of unsent messages for one peer"),
      ranged({"rdma_transfers_queued_max", 64, kQueueEntriesMax}, &o->transfers_queued_max,
             "Limit of waiting transfers for one peer"),
      ranged({"rdma_handshake_timeout_ms", 10, kHourMs}, &o->handshake_timeout,
             "Time in which a new client must greet the node"),
      ranged({"rdma_send_stall_timeout_ms", 10, kHourMs}, &o->send_stall_timeout,
             "Time after which a peer that does not answer is closed"),
      ranged({"rdma_release_timeout_ms", 1, kHourMs}, &o->release_timeout,
             "Time after a cancel until the queue pair is destroyed"),
      ranged({"rdma_goodbye_timeout_ms", 1, 10'000}, &o->goodbye_timeout,
             "Time for telling a peer that it is closed"),
      ranged({"rdma_busy_poll_us", 0, 1'000'000}, &o->busy_poll,
             "Time for which the event loop polls after a completion"),
      ranged({"rdma_turn_bytes_max", 4 * kKiB, kGiB}, &o->turn_bytes_max,
             "Bytes of messages and bounce buffers in one turn of the event loop"),
      ranged({"rdma_turn_completions_max", 1, 65536}, &o->turn_completions_max,
             "Completions in one turn of the event loop"),
      ranged({"rdma_bounce_buffers", 1, 4096}, &o->bounce_buffers,
             "Buffers of 1 MiB for unregistered memory"),
      ranged({"rdma_small_bounce_buffers", 1, 65536}, &o->small_bounce_buffers,
             "Buffers of 16 KiB for unregistered memory"),
  };
}

std::vector<TransportOption> tcp_option_table(TcpOptions* o) {
  return {
      ranged({"tcp_peers_max", 1, kPeersMax}, &o->peers_max,
             "Limit of concurrent peers, in addition to sessions_max"),
      ranged({"tcp_socket_buffer_bytes", 0, kGiB}, &o->socket_buffer_bytes,
             "Send and receive buffer of a connection. 0: the kernel's own tuning"),
      on_or_off("tcp_zero_copy", &o->zero_copy, "Send without a copy where the kernel can"),
      ranged({"tcp_zero_copy_bytes_min", 4 * kKiB, kGiB}, &o->zero_copy_bytes_min,
             "Smallest zero-copy send"),
      ranged({"tcp_zero_copy_release_timeout_ms", 1, kHourMs}, &o->zero_copy_release_timeout,
             "Time until a peer that holds a cancelled zero-copy send is closed. At least 1 s on a "
             "node"),
      ranged({"tcp_send_queue_bytes_max", kMiB, kGiB}, &o->send_queue_bytes_max,
             "Limit of unsent bytes for one peer"),
      ranged({"tcp_message_queue_max", 64, kQueueEntriesMax}, &o->message_queue_max,
             "Limit of unsent messages for one peer"),
      ranged({"tcp_handshake_timeout_ms", 10, kHourMs}, &o->handshake_timeout,
             "Time in which a new client must greet the node, and data connections must open"),
      ranged({"tcp_send_stall_timeout_ms", 10, kHourMs}, &o->send_stall_timeout,
             "Time after which a peer that reads nothing is closed"),
      ranged({"tcp_receive_stall_timeout_ms", 10, kHourMs}, &o->receive_stall_timeout,
             "Time after which a peer that stops within a frame is closed"),
      ranged({"tcp_turn_bytes_max", 4 * kKiB, kGiB}, &o->turn_bytes_max,
             "Bytes of one connection in one turn of the event loop"),
      ranged({"tcp_turn_bytes_urgent", 4 * kKiB, kGiB}, &o->turn_bytes_urgent,
             "Bytes in one turn of the event loop shortly after a lookup"),
      ranged({"tcp_urgent_time_ms", 0, 10'000}, &o->urgent_time,
             "Time after a lookup for which the event loop takes short turns"),
  };
}

std::vector<TransportOption> shm_option_table(ShmOptions* o) {
  return {
      ranged({"shm_peers_max", 1, kPeersMax}, &o->peers_max,
             "Limit of concurrent peers, in addition to sessions_max"),
      ranged({"shm_send_queue_bytes_max", kMiB, kGiB}, &o->send_queue_bytes_max,
             "Limit of bytes that one peer has not copied yet"),
      ranged({"shm_message_bytes_max", kBodyBytesMax, kGiB}, &o->message_bytes_max,
             "Limit of bytes in unsent messages for one peer"),
      ranged({"shm_handshake_timeout_ms", 10, kHourMs}, &o->handshake_timeout,
             "Time in which a new client must greet the node"),
      ranged({"shm_stall_timeout_ms", 10, kHourMs}, &o->stall_timeout,
             "Time after which a peer that copies nothing is closed"),
      ranged({"shm_release_timeout_ms", 1, kHourMs}, &o->release_timeout,
             "Time in which a peer must confirm a cancel"),
      ranged({"shm_turn_bytes_max", 4 * kKiB, kGiB}, &o->turn_bytes_max,
             "Bytes that one turn of the event loop copies"),
      ranged({"shm_turn_bytes_urgent", 4 * kKiB, kGiB}, &o->turn_bytes_urgent,
             "Bytes in one turn of the event loop shortly after a lookup"),
      ranged({"shm_urgent_time_ms", 0, 10'000}, &o->urgent_time,
             "Time after a lookup for which the event loop takes short turns"),
  };
}
}  // namespace

std::vector<TransportOption> option_table(TransportOptions* options) {
  std::vector<TransportOption> all;
  for (const auto& part : {rdma_network_options(&options->rdma), rdma_queue_options(&options->rdma),
                           tcp_option_table(&options->tcp), shm_option_table(&options->shm)}) {
    all.insert(all.end(), part.begin(), part.end());
  }
  return all;
}

Status set_transport_option(std::string name, const std::string& value, TransportOptions* options) {
  std::ranges::replace(name, '-', '_');
  std::vector<std::string> names;
  for (const TransportOption& option : option_table(options)) {
    names.push_back(option.name);
    if (option.name != name) continue;
    const Status set = option.set(value);
    return set.ok() ? set : error(set.code(), name + "=\"" + value + "\": " + set.message());
  }
  return error(StatusCode::kInvalidArgument, "there is no option \"" + name +
                                                 "\"; `terraced --help` lists them" +
                                                 did_you_mean(name, names));
}

Status set_transport_options(std::string_view list, TransportOptions* options) {
  for (const std::string& word : words_of_list(std::string(list))) {
    const size_t equals = word.find('=');
    if (equals == std::string::npos) {
      return error(StatusCode::kInvalidArgument,
                   "\"" + word + "\": want NAME=VALUE without blanks, such as rdma_gid_index=3");
    }
    const std::string name = word.substr(0, equals);
    if (name == "rdma_devices" || name == "rdma-devices") {  // its commas would end the value
      return error(StatusCode::kInvalidArgument, "give rdma_devices as an option of its own");
    }
    TERRACE_RETURN_IF_ERROR(set_transport_option(name, word.substr(equals + 1), options));
  }
  return ok_status();
}
}  // namespace terrace
