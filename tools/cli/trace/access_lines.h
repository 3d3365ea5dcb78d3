// The lines of the file that `terrace trace record --accesses` writes. Pure.
#pragma once
#include <string>

#include "proto/control.pb.h"
#include "tools/cli/json.h"

namespace terrace {

/// A line of JSON for each access. Fields that are unknown are left out.
inline std::string access_lines(const proto::RecordedRequests& step) {
  std::string lines;
  for (const auto& access : step.accesses()) {
    Json line = {{"time_ms", access.time_ms()}, {"kind", access.kind()},
                 {"outcome", access.outcome()}, {"namespace", access.namespace_()},
                 {"block", access.block()},     {"position", access.position()}};
    if (access.position() > 0) line["parent"] = access.parent();
    if (!access.tier().empty()) line["tier"] = access.tier();
    if (access.tokens() > 0) line["tokens"] = access.tokens();
    if (access.category() > 0) line["category"] = access.category();
    if (access.session() >= 0)
      line.update({{"session", access.session()}, {"turn", access.turn()}});
    lines += line.text() + "\n";
  }
  return lines;
}
}  // namespace terrace
