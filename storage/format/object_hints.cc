#include "storage/format/object_hints.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <utility>

#include "base/bytes.h"

namespace terrace {
namespace {
// From the lowest bit: mantissa and exponent of the microseconds, then 1 - importance.
constexpr unsigned kMantissaBits = 19;
constexpr unsigned kExponentBits = 5;
constexpr unsigned kLackShift = kMantissaBits + kExponentBits;
constexpr uint32_t kMantissaMax = (1u << kMantissaBits) - 1;
constexpr uint32_t kExponentMax = (1u << kExponentBits) - 1;
constexpr uint32_t kLackMax = 200;
constexpr size_t kDigestBytes = 32;

uint32_t lack_of(float importance) {
  if (importance >= 1) return 0;
  if (!(importance > 0)) return kLackMax;
  const auto steps = static_cast<uint32_t>(std::lround((1 - importance) * float{kLackMax}));
  return std::min(steps, kLackMax - 1);
}
}  // namespace

uint32_t pack_worth(const WorthHint& worth) {
  const auto bits = static_cast<uint32_t>(std::bit_width(worth.recompute_us));
  uint32_t exponent = bits > kMantissaBits ? bits - kMantissaBits : 0;
  auto mantissa = static_cast<uint32_t>(worth.recompute_us >> exponent);
  if (exponent > kExponentMax) {
    exponent = kExponentMax;
    mantissa = kMantissaMax;
  }
  return lack_of(worth.importance) << kLackShift | exponent << kMantissaBits | mantissa;
}

std::optional<WorthHint> unpack_worth(uint32_t packed) {
  const uint32_t mantissa = packed & kMantissaMax;
  const uint32_t exponent = packed >> kMantissaBits & kExponentMax;
  const uint32_t lack = packed >> kLackShift;
  const bool shortest = exponent == 0 || mantissa > kMantissaMax / 2;
  if (lack > kLackMax || !shortest) return std::nullopt;
  WorthHint worth;
  worth.recompute_us = uint64_t{mantissa} << exponent;
  worth.importance = static_cast<float>(kLackMax - lack) / float{kLackMax};
  return worth;
}

ObjectHints hints_of(const ObjectHeader& header) {
  ObjectHints out;
  std::string_view fields = header.optional_fields;
  if ((header.optional_features & kFeatureNamespaceDigest) != 0) {
    if (fields.size() < kDigestBytes) return out;
    fields.remove_prefix(kDigestBytes);
  }
  if ((header.optional_features & kFeatureRetention) != 0) {
    size_t used = 0;
    out.kept = decode_retention(fields, &used);
    if (!out.kept) return out;  // the start of the next field is unknown
    fields.remove_prefix(used);
  }
  ByteReader in(fields);
  if ((header.optional_features & kFeatureWorth) != 0) {
    const uint32_t worth = in.u32();
    if (unpack_worth(worth)) out.worth = worth;
  }
  if ((header.optional_features & kFeaturePurgeStamp) != 0) out.purge_stamp = in.u64();
  if ((header.optional_features & kFeatureSaveTime) != 0 && out.kept) out.kept->saved_s = in.u32();
  return out;
}

void add_hints(ObjectHeader* header, const RetentionRecord& kept, uint32_t worth) {
  if (!kept.plain()) {
    header->optional_features |= kFeatureRetention;
    header->optional_fields += encode_retention(kept);
  }
  if (worth != 0) {
    header->optional_features |= kFeatureWorth;
    ByteWriter record;
    record.u32(worth);
    header->optional_fields += record.take();
  }
}

void add_purge_stamp(ObjectHeader* header, uint64_t stamp) {
  header->optional_features |= kFeaturePurgeStamp;
  ByteWriter record;
  record.u64(stamp);
  header->optional_fields += record.take();
}

void add_shared_hints(ObjectHeader* header, const ObjectHints& hints) {
  RetentionRecord kept = hints.kept.value_or(RetentionRecord());
  const uint32_t saved_s = std::exchange(kept.saved_s, 0);
  add_hints(header, kept, hints.worth);
  if (hints.purge_stamp) add_purge_stamp(header, *hints.purge_stamp);
  if (saved_s == 0) return;
  header->optional_features |= kFeatureSaveTime;
  ByteWriter record;
  record.u32(saved_s);
  header->optional_fields += record.take();
}

void set_hints(ObjectHeader* header, const RetentionRecord& kept, uint32_t worth) {
  header->optional_features = 0;
  header->optional_fields.clear();
  add_hints(header, kept, worth);
}
}  // namespace terrace
