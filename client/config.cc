#include <string>

#include "base/limits.h"
#include "base/loop/io_threads.h"
#include "base/text/ascii.h"
#include "client/endpoints.h"
#include "client/terrace.h"
#include "client/transport_config.h"

namespace terrace {
namespace {

Status bad_config(const std::string& what) {
  return error(StatusCode::kInvalidArgument, "client config: " + what);
}

std::string in_milliseconds(std::chrono::milliseconds time) {
  return std::to_string(time.count()) + " ms";
}

Status validate_hardware(const ClientConfig& config) {
  constexpr uint32_t kCopyProcessorsMax = 1024;
  if (config.copy_processors < 1 || config.copy_processors > kCopyProcessorsMax) {
    return bad_config("copy_processors " + std::to_string(config.copy_processors) + "; 1 to " +
                      std::to_string(kCopyProcessorsMax));
  }
  const Status transports = transport_options_for(config).status();
  return transports.ok() ? ok_status() : bad_config(transports.message());
}
}  // namespace

Status ClientConfig::validate() const {
  constexpr uint32_t kConnectionsMax = kConnectionsPerSessionMax - 1;
  constexpr std::chrono::milliseconds kLongest = std::chrono::hours(1);
  const Status named = node_names_of(endpoints, !tls_ca_file.empty()).status();
  if (!named.ok()) return bad_config(named.message());
  if (tenant.empty() || tenant.size() > 128) {
    return bad_config("tenant of " + std::to_string(tenant.size()) + " bytes; 1 to 128");
  }
  if (token.size() > 4096) {
    return bad_config("token of " + std::to_string(token.size()) + " bytes; at most 4096");
  }
  if (!is_printable_ascii(token)) {
    return bad_config("token: gRPC sends printable ASCII only");
  }
  if (name.size() > 64 || !is_printable_ascii(name)) {
    return bad_config("name of " + std::to_string(name.size()) +
                      " bytes; at most 64, all printable ASCII");
  }
  if (!token.empty() && !token_file.empty()) return bad_config("token and token_file: give one");
  if (tls_certificate_file.empty() != tls_key_file.empty()) {
    return bad_config("tls_certificate_file and tls_key_file: give both or none");
  }
  if (tls_ca_file.empty() && !(tls_certificate_file.empty() && tls_name.empty())) {
    return bad_config("tls_ca_file is empty: without it there is no TLS");
  }
  if (data_connections < 1 || data_connections > kConnectionsMax) {
    return bad_config("data_connections " + std::to_string(data_connections) + "; 1 to " +
                      std::to_string(kConnectionsMax));
  }
  if (open_timeout.count() < 1 || open_timeout > kLongest) {
    return bad_config("open_timeout " + in_milliseconds(open_timeout) + "; 1 ms to 1 h");
  }
  if (default_deadline.count() < 1 || default_deadline > kLongest) {
    return bad_config("default_deadline " + in_milliseconds(default_deadline) + "; 1 ms to 1 h");
  }
  if (operations_max < 1 || operations_max > kOperationsPerSessionMax) {
    return bad_config("operations_max " + std::to_string(operations_max) + "; 1 to " +
                      std::to_string(kOperationsPerSessionMax));
  }
  if (poll_for.count() < 0 || poll_for > kPollLongest) {
    return bad_config("poll_for " + std::to_string(poll_for.count()) + " us; 0 to " +
                      std::to_string(kPollLongest.count()));
  }
  if (io_threads > kIoThreadsMax) {
    return bad_config("io_threads " + std::to_string(io_threads) + "; 0 to " +
                      std::to_string(kIoThreadsMax));
  }
  for (const uint64_t ring : {load_ring_bytes, save_ring_bytes}) {
    if (ring < 4 * kKiB || ring > 1024 * kGiB) {
      return bad_config("a load or save ring of " + std::to_string(ring) +
                        " bytes; 4 KiB to 1 TiB");
    }
  }
  if (node_patience.count() < 1 || node_patience > std::chrono::seconds(10)) {
    return bad_config("node_patience " + in_milliseconds(node_patience) + "; 1 ms to 10 s");
  }
  if (copy_buffer_bytes != 0 && (copy_buffer_bytes < kMiB || copy_buffer_bytes > 16 * kGiB)) {
    return bad_config("copy_buffer_bytes " + std::to_string(copy_buffer_bytes) +
                      "; 0, or 1 MiB to 16 GiB");
  }
  return validate_hardware(*this);
}
}  // namespace terrace
