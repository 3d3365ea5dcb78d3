// The bytes of a profile. Pure.
#pragma once
#include <string>
#include <string_view>

#include "base/status.h"
#include "client/ranked_types.h"

namespace terrace {

std::string encode_profile(const Profile& profile);
/// kDataLoss.
StatusOr<Profile> parse_profile(std::string_view bytes);
}  // namespace terrace
