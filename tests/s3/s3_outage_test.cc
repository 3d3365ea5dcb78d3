// Goal: a node lives through a minute in which its bucket fails, or has a host name that cannot be
// looked up. Method: a real S3 server behind a proxy that the test commands; for DNS the
// node has an /etc/hosts of its own. TERRACE_OUTAGE_SECONDS sets how long each outage lasts.
#include <sched.h>
#include <sys/mount.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cstdlib>
#include <fstream>
#include <memory>

#include "tests/e2e/faults/outage_scenario.h"
#include "tests/s3/fault_proxy.h"
#include "tests/s3/s3_place.h"

namespace terrace::e2e {
namespace {

FaultProxy::Choose always(Fault fault) {
  return [fault](const std::string&) { return fault; };
}

/// /etc/hosts for one process, which asks no name server.
class OwnHosts {
 public:
  OwnHosts() {
    std::ofstream(switch_) << "hosts: files\n";
    forget();
  }
  void know(const std::string& name) { std::ofstream(hosts_) << "127.0.0.1 " << name << "\n"; }
  void forget() { std::ofstream(hosts_) << "127.0.0.1 localhost\n"; }
  /// Runs in the new process. False: it may not have mounts of its own.
  bool use() const {
    return ::unshare(CLONE_NEWNS) == 0 &&
           ::mount("none", "/", nullptr, MS_REC | MS_PRIVATE, nullptr) == 0 &&
           ::mount(hosts_.c_str(), "/etc/hosts", nullptr, MS_BIND, nullptr) == 0 &&
           ::mount(switch_.c_str(), "/etc/nsswitch.conf", nullptr, MS_BIND, nullptr) == 0;
  }
  bool possible() const {
    const pid_t pid = ::fork();
    if (pid == 0) ::_exit(use() ? 0 : 1);
    int status = 1;
    (void)::waitpid(pid, &status, 0);
    return status == 0;
  }

 private:
  const ScratchDirectory directory_{};
  const std::string hosts_ = directory_.path() + "/hosts";
  const std::string switch_ = directory_.path() + "/nsswitch.conf";
};

class S3Outage : public ::testing::Test {
 protected:
  void SetUp() override {
    server_ = s3_server();
    if (!server_) GTEST_SKIP() << "no S3 server here (tools/setup --s3)";
    ::setenv("AWS_ACCESS_KEY_ID", server_->credentials.access_key.c_str(), 1);
    ::setenv("AWS_SECRET_ACCESS_KEY", server_->credentials.secret_key.c_str(), 1);
    ::unsetenv("AWS_SESSION_TOKEN");
    proxy_ = std::make_unique<FaultProxy>(server_->host, always(Fault::none));
  }
  /// `url`: of the proxy, with any host name.
  std::vector<std::string> flags(const std::string& url) const {
    return {"--shared-s3",
            url + "/" + server_->bucket + "/" + s3_fresh_prefix(),
            "--data-directory",
            data_.path() + "/data",
            "--nvme-bytes",
            "256MiB",
            "--dram-bytes",
            "32MiB",
            "--promote-hits",
            "0",
            "--shm",
            "false",
            "--log-level",
            "info",
            "--shared-bytes-max",
            "4GiB",
            "--shared-timeout-ms",
            "2000",
            "--shared-list-period-ms",
            "200"};
  }

  std::optional<S3Server> server_;
  std::unique_ptr<FaultProxy> proxy_;
  const ScratchDirectory data_{};
  const NodeLog log_{};
};

TEST_F(S3Outage, the_server_ends_every_connection) {
  NodeProcess node(flags(proxy_->url()), log_.divert());
  expect_survives(&node, log_,
                  {"shared", Durability::shared, [&] { proxy_->choose(always(Fault::reset)); },
                   [&] { proxy_->choose(always(Fault::none)); }});
}

TEST_F(S3Outage, the_name_of_the_server_cannot_be_looked_up) {
  OwnHosts hosts;
  if (!hosts.possible()) GTEST_SKIP() << "needs the right to mount";
  const std::string name = "s3.test";
  hosts.know(name);
  std::string url = proxy_->url();
  url.replace(url.find("127.0.0.1"), 9, name);
  NodeProcess node(flags(url), [&] {
    log_.divert()();
    if (!hosts.use()) ::_exit(127);
  });
  // libcurl remembers a name for a minute. The node asks again after a request that failed.
  expect_survives(&node, log_,
                  {"shared", Durability::shared,
                   [&] {
                     hosts.forget();
                     proxy_->choose(always(Fault::reset));
                   },
                   [&] {
                     hosts.know(name);
                     proxy_->choose(always(Fault::none));
                   }});
}
}  // namespace
}  // namespace terrace::e2e
