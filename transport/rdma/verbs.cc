#include "transport/rdma/verbs.h"

#include <dlfcn.h>

#include <string>

namespace terrace {

StatusOr<Verbs> Verbs::load(const char* library) {
  void* const loaded = ::dlopen(library, RTLD_NOW | RTLD_LOCAL);
  if (loaded == nullptr) {
    return error(StatusCode::kUnavailable,
                 std::string("no RDMA library: ") + ::dlerror() +
                     "; install rdma-core (on Debian and Ubuntu: ibverbs-providers), or use tcp");
  }
  Verbs out;
  const char* missing = nullptr;
  const auto find = [&]<class Function>(Function* member, const char* symbol, const char* version) {
    *member = reinterpret_cast<Function>(::dlvsym(loaded, symbol, version));
    if (*member == nullptr) missing = symbol;
  };
#define TERRACE_VERBS_FIND(member, symbol, version) find(&out.member, #symbol, "IBVERBS_" version);
  TERRACE_VERBS_FUNCTIONS(TERRACE_VERBS_FIND)
#undef TERRACE_VERBS_FIND
  if (missing == nullptr) return out;
  return error(StatusCode::kUnavailable, std::string(library) + " has no " + missing +
                                             "; install rdma-core 34 or later, or use tcp");
}

StatusOr<Verbs>& system_verbs() {
  // Never destroyed: a client that another static object owns closes its device after the exit.
  static auto* const loaded = new StatusOr<Verbs>(Verbs::load("libibverbs.so.1"));
  return *loaded;
}
}  // namespace terrace
