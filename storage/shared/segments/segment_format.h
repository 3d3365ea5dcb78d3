// The name and the index of a segment file, which holds several objects of one namespace in the
// shared tier. Pure functions. Format: docs/reference/formats.md, section 5.
//
// The name has everything that a purge selects by, so a purge reads no file and needs no manifest.
#pragma once
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/bytes.h"
#include "base/prompt_position.h"
#include "base/status.h"
#include "storage/shared/medium/shared_names.h"
#include "storage/shared/medium/shared_object.h"

namespace terrace {

inline constexpr const char* kSharedSegments = "segments";
inline constexpr const char* kSharedErased = "erased";
inline constexpr uint32_t kSegmentObjectsMax = 4096;

/// Random, so that it is unique in the whole medium.
enum class SegmentId : uint64_t {};

/// What all objects of a file have in common.
struct SegmentTags {
  NamespaceDigest ns;
  uint64_t session_tag = 0;  // session_tag_of()
  uint64_t salt_tag = 0;
  uint64_t purge_stamp = 0;
  auto operator<=>(const SegmentTags&) const = default;  // NOLINT(modernize-use-nullptr)
};
/// A hash of the session's name; 0 for no session.
uint64_t session_tag_of(std::string_view session);

struct SegmentName {
  SegmentTags tags;
  SegmentId id{};
  uint32_t published_s = 0;  // since 1970, by the publisher's clock
  uint32_t objects = 0;
  bool operator==(const SegmentName&) const = default;
};

/// segments/NAMESPACE
std::string segment_folder(const NamespaceDigest& ns);
std::string segment_path(const SegmentName& name);
/// The file's path in the quarantine or the trash.
std::string segment_aside_path(const char* folder, const SegmentName& name);
/// Of a name in segment_folder(ns). Nullopt: it is no segment file.
std::optional<SegmentName> parse_segment_name(const NamespaceDigest& ns, std::string_view text);

/// One object of a file.
struct SegmentMember {
  ChunkKey key;
  uint32_t logical_bytes = 0;
  uint32_t header_bytes = 0;  // also suffices for the header of a copy in DRAM
  uint32_t data_bytes = 0;    // with the padding
  uint32_t expires_s = 0;     // as RetentionRecord::expires_s
  PromptPosition position;
  uint64_t offset = 0;  // of its header in the file; place_members() sets it
  uint64_t stored_bytes() const { return uint64_t{header_bytes} + data_bytes; }
  bool operator==(const SegmentMember&) const = default;
};

struct SegmentIndex {
  SegmentName name;
  bool is_durable = false;  // puts with durability shared were acknowledged for its objects
  uint32_t saved_s = 0;     // the latest RetentionRecord::saved_s; 0: an object has none
  std::vector<SegmentMember> members;  // a prompt's beginning first; name.objects of them

  void place_members();
  uint64_t file_bytes() const { return members.back().offset + members.back().stored_bytes(); }
  /// When the last of its objects expires; 0: never.
  uint32_t expires_s() const;
  SharedPlace place_of(uint32_t member) const;
  bool operator==(const SegmentIndex&) const = default;
};

/// The index as a manifest has it, without a checksum.
void write_segment_index(const SegmentIndex& index, ByteWriter* out);
/// Nullopt: `in` does not continue with a valid index.
std::optional<SegmentIndex> read_segment_index(ByteReader* in);

/// Of the index at the beginning of a file, with its checksum and its padding.
uint64_t segment_head_bytes(uint32_t objects);
std::string encode_segment_head(const SegmentIndex& index);
/// kDataLoss: the bytes are damaged, or are the head of another file.
StatusOr<SegmentIndex> decode_segment_head(std::string_view bytes, const SegmentName& name);
/// From the first sector of a file, which may be incomplete. Nullopt: it is no segment file.
std::optional<SegmentName> name_in_segment_head(std::string_view first_sector);

// A file is immutable, so markers say which of its objects are erased. Their names are all that
// counts.

/// erased/ID
std::string erased_folder(SegmentId id);
std::optional<SegmentId> parse_erased_folder(std::string_view text);
/// The names of the markers for these members, which are sorted.
std::vector<std::string> erased_markers(const std::vector<uint32_t>& members);
/// The members that these markers name, sorted. Other names are ignored.
std::vector<uint32_t> erased_members(const std::vector<std::string>& markers);
}  // namespace terrace
