// The limits of the index service. Clients and the service refuse input beyond them.
#pragma once
#include <cstddef>
#include <cstdint>

namespace terrace {

inline constexpr uint16_t kIndexPort = 7416;

inline constexpr uint32_t kIndexDimensionsMax = 4096;
inline constexpr size_t kIndexScopeBytesMax = 1024;
inline constexpr size_t kIndexKeyBytesMax = 64;
inline constexpr size_t kIndexDataBytesMax = 4096;
inline constexpr uint32_t kIndexNeighborsMax = 256;
/// Of one request, as it is sent. Clients split a longer list of entries or ids.
inline constexpr size_t kIndexRequestBytesMax = size_t{2} << 20;

inline constexpr size_t kIndexNoteBytesMax = 128;
/// A further note replaces the oldest.
inline constexpr size_t kIndexEntryNotesKept = 32;
inline constexpr size_t kIndexScopeNotesKept = 8192;
}  // namespace terrace
