// When the status of a cluster warns of a server's certificate. Pure.
#pragma once
#include <cstdint>
#include <string>

namespace terrace {

/// Continues a sentence that begins with the server's name. Empty: the certificate has more than 30
/// days left, or `end_s` is 0. Times are seconds since 1970.
inline std::string certificate_warning(int64_t end_s, int64_t now_s) {
  constexpr int64_t kDay = 86'400;
  if (end_s == 0 || end_s - now_s > 30 * kDay) return {};
  const std::string days = std::to_string((end_s - now_s) / kDay + 1);
  return "has a certificate that " +
         (end_s <= now_s ? "has ended" : "ends within " + days + (days == "1" ? " day" : " days")) +
         ": renew it";
}
}  // namespace terrace
