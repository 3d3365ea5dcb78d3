// The names of objects, leases and folders in the shared tier. Every node computes the same names.
// Pure functions. Format: docs/reference/formats.md, section 5.
#pragma once
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "base/chunk_key.h"

namespace terrace {

/// Identifies a namespace on all nodes: a digest of its tenant, its name and its fingerprint. In
/// contrast, a NamespaceId is only valid on its own node.
using NamespaceDigest = ChunkKey;
NamespaceDigest shared_namespace_digest(std::string_view tenant, std::string_view name,
                                        const ChunkKey& fingerprint);

/// Identifies one published copy of a key, and contains what a listing has to know. Upper 33 bits:
/// the time of publication in seconds since 1970, by the publisher's clock. It gives later copies
/// higher numbers, and administrators see it as the age of the copy. Lower 31 bits: the logical
/// bytes of the object.
struct SharedGeneration {
  uint64_t number = 0;
  static constexpr unsigned kBytesBits = 31;
  static SharedGeneration of(int64_t unix_seconds, uint64_t logical_bytes);
  uint64_t logical_bytes() const { return number & ((uint64_t{1} << kBytesBits) - 1); }
  int64_t published_s() const { return static_cast<int64_t>(number >> kBytesBits); }
  auto operator<=>(const SharedGeneration&) const =
      default;  // NOLINT(modernize-use-nullptr): has no pointer
};

struct SharedName {
  NamespaceDigest ns;
  ChunkKey key;
  SharedGeneration generation;
  bool operator==(const SharedName&) const = default;
};

inline constexpr uint32_t kSharedFolders = 4096;  // of a namespace: the first 12 bits of the key
inline constexpr const char* kSharedObjects = "objects";
inline constexpr const char* kSharedLeases = "leases";
inline constexpr const char* kSharedOwners = "owners";
inline constexpr const char* kSharedTemporaries = "tmp";
inline constexpr const char* kSharedTrash = "trash";
inline constexpr const char* kSharedQuarantine = "quarantine";

uint32_t shared_folder_of(const ChunkKey& key);
/// objects/NAMESPACE/abc
std::string shared_folder_path(const NamespaceDigest& ns, uint32_t folder);
/// objects/NAMESPACE/abc/KEY.GENERATION
std::string shared_path(const SharedName& name);
/// trash/NAMESPACE.KEY.GENERATION, or quarantine/NAMESPACE.KEY.GENERATION.
std::string shared_aside_path(const char* folder, const SharedName& name);
/// leases/abc
std::string shared_lease_folder(uint32_t folder);
/// A fencing token at the end of a lease's name: 16 hex digits.
std::string shared_token(uint64_t token);
std::optional<uint64_t> parse_shared_token(std::string_view text);
/// The name of a namespace's folder in objects/. nullopt: any other name.
std::optional<NamespaceDigest> parse_shared_namespace(std::string_view text);
/// A folder of a namespace: three hex digits.
std::optional<uint32_t> parse_shared_folder(std::string_view text);
/// KEY.GENERATION
struct SharedLeaf {
  ChunkKey key;
  SharedGeneration generation;
};
std::optional<SharedLeaf> parse_shared_leaf(std::string_view text);
}  // namespace terrace
