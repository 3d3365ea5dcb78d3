// Goal: every limit of ClientConfig is refused with a message that names the field.
// Method: a table of one mistake each.
#include <gtest/gtest.h>

#include <functional>

#include "client/endpoints.h"
#include "client/terrace.h"

namespace terrace {
namespace {

TEST(ClientConfig, defaults_are_valid) {
  EXPECT_TRUE(ClientConfig{}.validate().ok());
}

TEST(ClientConfig, endpoints_as_people_write_them_give_the_same_names) {
  const std::vector<std::string> expected = {"A:7410", "[::1]:9"};
  for (const char* list :
       {"A,[::1]:9", " A:7410 , [::1]:9,", "A [::1]:9", "A;[::1]:9", "A\r\n[::1]:9\r\n",
        "http://A/,GRPC://[::1]:9", "dns:///A,https://[::1]:9/"}) {
    const std::vector<std::string> lists = {list, ""};
    const auto names = node_names_of(lists, true);
    ASSERT_TRUE(names.ok()) << names.status().to_string();
    EXPECT_EQ(*names, expected) << list;
  }
}

TEST(ClientConfig, each_mistake_names_its_field) {
  struct Case {
    const char* field;
    std::function<void(ClientConfig*)> spoil;
  };
  const std::vector<Case> cases = {
      {"endpoint", [](ClientConfig* c) { c->endpoints = {""}; }},
      {"[::1]:7410", [](ClientConfig* c) { c->endpoints = {"::1:7410"}; }},
      {"endpoint", [](ClientConfig* c) { c->endpoints = {":7410"}; }},
      {"endpoint", [](ClientConfig* c) { c->endpoints = {"h:0"}; }},
      {"endpoint", [](ClientConfig* c) { c->endpoints = {"h:65536"}; }},
      {"endpoint", [](ClientConfig* c) { c->endpoints = {"h:12a"}; }},
      {"endpoints", [](ClientConfig* c) { c->endpoints.clear(); }},
      {"64", [](ClientConfig* c) { c->endpoints.resize(65, "a:1"); }},
      {"\"s3://a:1\" is not HOST:PORT", [](ClientConfig* c) { c->endpoints = {"s3://a:1"}; }},
      {"is not HOST:PORT", [](ClientConfig* c) { c->endpoints = {"http://a:1/metrics"}; }},
      {"asks for TLS", [](ClientConfig* c) { c->endpoints = {"https://a:1"}; }},
      {"has no host", [](ClientConfig* c) { c->endpoints = {"a 7410"}; }},
      {"0 endpoints", [](ClientConfig* c) { c->endpoints = {" , "}; }},
      {"\"b:2\" is named twice",
       [](ClientConfig* c) {
         c->endpoints = {"a:1", "b:2", "b:2"};
       }},
      {"\"a\" is named twice",
       [](ClientConfig* c) {
         c->endpoints = {"a:7410", "a"};
       }},
      {"tenant", [](ClientConfig* c) { c->tenant = ""; }},
      {"token", [](ClientConfig* c) { c->token = std::string(5000, 't'); }},
      {"name", [](ClientConfig* c) { c->name = std::string(65, 'n'); }},
      {"name", [](ClientConfig* c) { c->name = "two\nlines"; }},
      {"data_connections", [](ClientConfig* c) { c->data_connections = 0; }},
      {"data_connections", [](ClientConfig* c) { c->data_connections = 16; }},
      {"open_timeout", [](ClientConfig* c) { c->open_timeout = std::chrono::milliseconds(0); }},
      {"default_deadline", [](ClientConfig* c) { c->default_deadline = std::chrono::hours(2); }},
      {"cpus", [](ClientConfig* c) { c->cpus = "3-1"; }},
      {"poll_for", [](ClientConfig* c) { c->poll_for = std::chrono::seconds(2); }},
      {"operations_max", [](ClientConfig* c) { c->operations_max = 0; }},
      {"operations_max", [](ClientConfig* c) { c->operations_max = 1025; }},
      {"copy_processors", [](ClientConfig* c) { c->copy_processors = 0; }},
      {"copy_processors", [](ClientConfig* c) { c->copy_processors = 1025; }},
      {"rdma_devices", [](ClientConfig* c) { c->rdma_devices = "mlx5_0:0"; }},
      {"transport_options: rdma_service_level",
       [](ClientConfig* c) { c->transport_options = "rdma_service_level=16"; }},
  };
  for (const Case& one : cases) {
    ClientConfig config;
    one.spoil(&config);
    const Status status = config.validate();
    EXPECT_EQ(status.code(), StatusCode::kInvalidArgument) << one.field;
    EXPECT_NE(status.message().find(one.field), std::string::npos) << status.to_string();
    EXPECT_EQ(Client::open(config).status().code(), StatusCode::kInvalidArgument);
  }
}

TEST(ClientConfig, open_fails_soon_where_nobody_listens) {
  ClientConfig config;
  config.endpoints = {"127.0.0.1:1"};
  const auto client = Client::open(config);
  EXPECT_EQ(client.status().code(), StatusCode::kUnavailable) << client.status().to_string();
  EXPECT_NE(client.status().message().find("127.0.0.1:1"), std::string::npos);
}
}  // namespace
}  // namespace terrace
