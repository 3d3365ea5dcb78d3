// Goal: every field of the transports' options can be set by name, and a wrong value is refused
// with its limit. Method: the fields of each structure are counted by aggregate initialization.
#include "transport/options/transport_options.h"

#include <gtest/gtest.h>

#include <set>

namespace terrace {
namespace {

struct AnyField {
  template <class T>
  operator T() const;  // NOLINT(google-explicit-constructor): it stands for a field of any type
};

template <class Struct, class... Fields>
constexpr size_t fields_of() {
  if constexpr (requires { Struct{Fields{}..., AnyField{}}; }) {
    return fields_of<Struct, Fields..., AnyField>();
  } else {
    return sizeof...(Fields);
  }
}

TEST(TransportOptionTable, each_field_has_an_option_or_is_set_by_the_program) {
  TransportOptions all;
  std::set<const void*> fields = {
      &all.rdma.near_gpu,  &all.rdma.near_cpus,    &all.rdma.metrics,
      &all.tcp.io_threads, &all.tcp.tls,           &all.shm.same_user_allowed,
      &all.shm.io_threads, &all.shm.second_thread, &all.tcp.payload_bytes_max,
  };
  std::set<std::string> names;
  for (const TransportOption& option : option_table(&all)) {
    EXPECT_TRUE(fields.insert(option.field).second) << option.name << " shares its field";
    EXPECT_TRUE(names.insert(option.name).second) << option.name;
  }
  const auto within = [&fields](const auto& options) {
    return static_cast<size_t>(
        std::distance(fields.lower_bound(&options), fields.lower_bound(&options + 1)));
  };
  EXPECT_EQ(within(all.rdma), fields_of<RdmaOptions>());
  EXPECT_EQ(within(all.tcp), fields_of<TcpOptions>());
  EXPECT_EQ(within(all.shm), fields_of<ShmOptions>());
  EXPECT_EQ(fields_of<TransportOptions>(), 3u);
}

TEST(TransportOptionTable, each_option_belongs_to_its_transport_and_accepts_its_default) {
  TransportOptions all;
  for (const TransportOption& option : option_table(&all)) {
    const std::less<const void*> before;
    const char* const prefix = before(option.field, &all.tcp)   ? "rdma_"
                               : before(option.field, &all.shm) ? "tcp_"
                                                                : "shm_";
    EXPECT_TRUE(option.name.starts_with(prefix)) << option.name;
    const std::string shown = option.show();
    EXPECT_TRUE(option.set(shown).ok()) << option.name;
    EXPECT_FALSE(option.set("^^").ok()) << option.name;
    EXPECT_EQ(option.show(), shown) << option.name;
  }
}

TEST(TransportOptionTable, a_list_sets_numbers_sizes_times_and_flags) {
  TransportOptions all;
  const Status set = set_transport_options(
      "rdma_gid_index=3, rdma-mtu-bytes=1KiB,rdma_busy_poll_us=2ms tcp_zero_copy=False,"
      "tcp_socket_buffer_bytes=4MiB,shm_stall_timeout_ms=1500,",
      &all);
  ASSERT_TRUE(set.ok()) << set.to_string();
  EXPECT_EQ(all.rdma.gid_index, 3);
  EXPECT_EQ(all.rdma.mtu, 1024u);
  EXPECT_EQ(all.rdma.busy_poll, milliseconds(2));
  EXPECT_FALSE(all.tcp.zero_copy);
  EXPECT_EQ(all.tcp.socket_buffer_bytes, 4u << 20);
  EXPECT_EQ(all.shm.stall_timeout, milliseconds(1500));
  ASSERT_TRUE(set_transport_option("rdma_devices", "mlx5_0, mlx5_1:2", &all).ok());
  EXPECT_EQ(all.rdma.devices, (std::vector<std::string>{"mlx5_0", "mlx5_1:2"}));
}

TEST(TransportOptionTable, errors_name_the_option_and_what_it_wants) {
  for (const auto& [list, said] : std::initializer_list<std::pair<const char*, const char*>>{
           {"rdma_service_level=16", "rdma_service_level=\"16\": want a whole number from 0 to 15"},
           {"rdma_gid_index=-2", "from -1 to 255"},
           {"rdma_traffic_class=", "from 0 to 255"},
           {"rdma_peers_max=99999999999999999999", "from 1 to"},
           {"rdma_mtu_bytes=1500", "256, 512, 1024, 2048 or 4096"},
           {"tcp_turn_bytes_max=0", "want a size from 4 KiB to 1 GiB"},
           {"tcp_zero_copy=1", "true or false"},
           {"shm_stall_timeout_ms=2h", "from 10 to 3600000"},
           {"rdma_gid_indx=3", "did you mean rdma_gid_index?"},
           {"rdma_gid_index", "want NAME=VALUE"},
           {"rdma_devices=mlx5_0", "an option of its own"}}) {
    TransportOptions all;
    const Status refused = set_transport_options(list, &all);
    EXPECT_EQ(refused.code(), StatusCode::kInvalidArgument) << list;
    EXPECT_NE(refused.message().find(said), std::string::npos) << refused.message();
  }
}
}  // namespace
}  // namespace terrace
