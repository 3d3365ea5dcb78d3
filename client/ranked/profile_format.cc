#include "client/ranked/profile_format.h"

#include "base/bytes.h"
#include "client/ranked/rank_layout.h"

namespace terrace {
namespace {
constexpr std::string_view kProfileMagic = "TPROFIL1";
}

std::string encode_profile(const Profile& profile) {
  ByteWriter out;
  out.raw(kProfileMagic);
  out.u32(profile.heads);
  out.u32(profile.tokens);
  out.u32(static_cast<uint32_t>(profile.reports.size()));
  for (const uint64_t id : profile.reports) out.u64(id);
  out.raw(profile.sum.data(), profile.sum.size() * sizeof(float));
  out.raw(profile.max.data(), profile.max.size() * sizeof(float));
  return out.take();
}

StatusOr<Profile> parse_profile(std::string_view bytes) {
  ByteReader in(bytes);
  const bool known = in.raw(kProfileMagic.size()) == kProfileMagic;
  const TableShape shape{in.u32(), in.u32(), sizeof(float)};
  const uint32_t reports = in.u32();
  if (!known || !check_shape(shape).ok() || reports == 0 || reports > kProfileReportsMax ||
      in.left() != reports * sizeof(uint64_t) + 2 * shape.bytes()) {
    return error(StatusCode::kDataLoss, "the object is not a profile");
  }
  Profile profile{shape.heads, shape.tokens, std::vector<uint64_t>(reports),
                  std::vector<float>(shape.rows()), std::vector<float>(shape.rows())};
  for (uint64_t& id : profile.reports) id = in.u64();
  in.raw(profile.sum.data(), shape.bytes());
  in.raw(profile.max.data(), shape.bytes());
  return profile;
}
}  // namespace terrace
