// The measured rates as text, for ClientConfig::rates_file. The format is in
// docs/reference/formats.md.
#pragma once
#include <cstdint>
#include <span>
#include <string>
#include <string_view>

#include "base/clock.h"
#include "base/status.h"
#include "client/plan/rates.h"

namespace terrace {

/// `nodes`: the names of the nodes, in the order of the measurements. `now`: of the client's clock.
/// `unix_s`: the wall clock, because a later run has another clock.
std::string text_of_rates(const Measurements& measurements, std::span<const std::string> nodes,
                          Nanos now, int64_t unix_s);
/// Continues with the rates of the nodes in `nodes`, and of the engine. Ignores other nodes, and
/// lines that it does not understand. False: the text is not such a file, and nothing changes.
bool resume_rates(std::string_view text, std::span<const std::string> nodes, Nanos now,
                  int64_t unix_s, Measurements* measurements);

/// The text of the file, for resume_rates(). Empty: there is none, so the client measures anew.
std::string read_rates(const std::string& path);
/// Replaces the file. Blocking. Errors are errno's, with the path.
Status save_rates(const std::string& path, std::span<const std::string> nodes, Nanos now,
                  const Measurements& measurements);
}  // namespace terrace
