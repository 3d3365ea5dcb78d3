// Converts between a PromptPosition and its message. Pure functions.
#pragma once
#include "base/prompt_position.h"
#include "proto/data.pb.h"

namespace terrace {

inline void pack_position(const PromptPosition& position, proto::StoredPosition* out) {
  out->set_kind(static_cast<uint32_t>(position.kind));
  out->set_unit(position.unit);
  out->set_before(position.before);
}

/// An unknown position if there is no unit, or if the kind is of a later release.
inline PromptPosition position_from_wire(uint32_t kind, uint64_t unit, uint64_t before) {
  if (kind == 0 || kind > static_cast<uint32_t>(kLastUnitKind) || unit == 0) return {};
  return {static_cast<UnitKind>(kind), unit, before};
}

inline PromptPosition unpack_position(const proto::StoredPosition& packed) {
  return position_from_wire(packed.kind(), packed.unit(), packed.before());
}
}  // namespace terrace
