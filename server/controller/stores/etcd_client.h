// The calls of etcd's v3 API that the controller needs. Blocking; thread-confined.
#pragma once
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/status.h"
#include "base/system/last_good.h"
#include "server/controller/stores/etcd_config.h"
#include "server/service/grpc_client.h"

namespace terrace {

class EtcdClient {
 public:
  /// `servers`: those of `config`. A call waits `timeout` for each of them.
  EtcdClient(EtcdConfig config, std::vector<std::string> servers, Nanos timeout);
  EtcdClient(const EtcdClient&) = delete;
  EtcdClient& operator=(const EtcdClient&) = delete;

  struct Entry {
    std::string value;
    int64_t created = 0;  // revision
    int64_t lease = 0;    // 0: none
  };
  /// Without a value there is no such key. All errors say which server failed, and how.
  StatusOr<std::optional<Entry>> get(const std::string& key);
  /// Creates the key unless it exists. Returns it, also if it existed.
  StatusOr<Entry> create(const std::string& key, const std::string& value, int64_t lease);
  /// Sets `key` if the key `guard` still is the one that was created at `guard_created`. Returns
  /// whether it was.
  StatusOr<bool> put_if(const std::string& key, const std::string& value, const std::string& guard,
                        int64_t guard_created);

  struct Keys {
    std::vector<std::string> names;
    int64_t revision = 0;  // the newest
  };
  /// The first `limit` keys of all users. kPermissionDenied: this user may not read all keys.
  StatusOr<Keys> first_keys(int64_t limit);
  /// Removes the history of all keys before `revision`, unless that has been done.
  Status compact(int64_t revision);

  StatusOr<int64_t> grant_lease(std::chrono::seconds time);
  /// False: the lease has expired.
  StatusOr<bool> keep_lease(int64_t id);
  /// Removes the keys of the lease.
  Status revoke_lease(int64_t id);

 private:
  /// Calls one server after the other until one answers.
  template <class Call>
  Status call(Call function);
  template <class Call>
  Status call_once(Call function);
  Status log_in();
  /// Adds the server, and the cure if one is known.
  Status explained(const Status& failed) const;

  LastGood<std::string> password_;
  LastGood<TlsCredentials::Shared> credentials_;
  const EtcdConfig config_;
  const std::vector<std::string> endpoints_;
  const Nanos timeout_;
  size_t current_ = 0;
  std::shared_ptr<grpc::Channel> channel_;  // to endpoints_[current_]
  bool logged_in_ = false;
  std::string token_;  // empty: etcd needs none
};
}  // namespace terrace
