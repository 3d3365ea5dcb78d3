// The key of an object that its engine names. Clients and nodes derive it alike. Pure.
#pragma once
#include <string_view>

#include "base/identity.h"

namespace terrace {

/// `fingerprint` and `salt`: as in KeyParts.
inline ChunkKey raw_key_of(const ChunkKey& fingerprint, std::string_view salt,
                           std::string_view name) {
  KeyParts parts;
  parts.fingerprint = fingerprint;
  parts.salt = salt;
  parts.kind = KeyKind::raw;
  parts.extra = name;
  return key_of(parts);
}
}  // namespace terrace
