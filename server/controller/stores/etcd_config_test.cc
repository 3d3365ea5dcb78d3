// Goal: the option `etcd` takes servers as people write them for etcdctl, and a refusal names the
// cause. Method: examples.
#include "server/controller/stores/etcd_config.h"

#include <gtest/gtest.h>

namespace terrace {
namespace {

/// The servers, each before a semicolon, or the error's text.
std::string etcd_servers_of(const std::string& endpoints, const std::string& ca = "") {
  EtcdConfig config;
  config.endpoints = endpoints;
  config.ca = ca;
  const StatusOr<std::vector<std::string>> servers = config.servers();
  if (!servers.ok()) return servers.status().message();
  std::string all;
  for (const std::string& server : *servers) all += server + ";";
  return all;
}

TEST(EtcdServers, are_addresses_or_urls_between_commas_or_blanks) {
  for (const char* list : {"a:1,[::1]:2", " a:1 , [::1]:2, ", "a:1 [::1]:2", "a:1,\r\n\t[::1]:2\n",
                           "http://a:1/, HTTP://[::1]:2"}) {
    EXPECT_EQ(etcd_servers_of(list), "a:1;[::1]:2;") << list;
  }
  EXPECT_EQ(etcd_servers_of("https://a:1, b:2", "ca.pem"), "a:1;b:2;");
}

TEST(EtcdServers, a_refusal_names_the_cause) {
  const auto refused = [](const std::string& message, const std::string& cause) {
    EXPECT_NE(message.find(cause), std::string::npos) << message;
  };
  refused(etcd_servers_of("https://a:1"), "https needs etcd-ca");
  refused(etcd_servers_of("http://a:1", "ca.pem"), "remove etcd-ca");
  refused(etcd_servers_of(" , "), "names no server");
  for (const char* wrong : {"a", "a:0", "http://a", "http://a:1/v3", "unix://a:1", "a:1;b:2"}) {
    refused(etcd_servers_of(wrong), "want HOST:PORT");
  }
  const std::string with_password = etcd_servers_of("http://root:hunter2@a:1");
  refused(with_password, "etcd-password-file");
  EXPECT_EQ(with_password.find("hunter2"), std::string::npos);
}
}  // namespace
}  // namespace terrace
