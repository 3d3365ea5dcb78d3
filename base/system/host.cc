#include "base/system/host.h"

#include <sys/stat.h>
#include <unistd.h>

#include <array>
#include <cerrno>
#include <climits>
#include <fstream>

namespace terrace {

std::string host_identity(bool network) {
  std::ifstream file("/proc/sys/kernel/random/boot_id");
  std::string identity;
  if (!std::getline(file, identity) || !network) return identity;
  struct stat space {};
  if (::stat("/proc/self/ns/net", &space) == 0)
    return identity + "/" + std::to_string(space.st_ino);
  // A kernel without network namespaces has one network.
  return errno == ENOENT && ::stat("/proc/self/ns/mnt", &space) == 0 ? identity + "/0" : "";
}

std::string host_name() {
  std::array<char, HOST_NAME_MAX + 1> name{};
  return ::gethostname(name.data(), name.size() - 1) == 0 ? name.data() : "localhost";
}
}  // namespace terrace
