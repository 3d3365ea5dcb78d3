// How a controller reaches etcd. Value.
#pragma once
#include <chrono>
#include <string>
#include <vector>

#include "base/status.h"

namespace terrace {

struct EtcdConfig {
  std::string endpoints;  // HOST:PORT or URLs, separated by commas or blanks; empty: no etcd
  std::string prefix = "/terrace/controller/";
  std::string user;
  std::string password_file;
  std::string ca;  // PEM files; empty: no TLS
  std::string certificate;
  std::string key;
  std::chrono::seconds lease{10};

  /// HOST:PORT of each of `endpoints`; at least one. kInvalidArgument: an address is wrong, or the
  /// scheme of a URL contradicts `ca`.
  StatusOr<std::vector<std::string>> servers() const;
};

}  // namespace terrace
