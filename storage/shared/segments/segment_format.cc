#include "storage/shared/segments/segment_format.h"

#include <algorithm>
#include <array>
#include <map>
#include <set>

#include "base/identity.h"
#include "base/limits.h"
#include "base/system/crc32c.h"

namespace terrace {
namespace {

constexpr std::string_view kSegmentMagic = "TSEG";
constexpr size_t kHeadPrefixBytes = kSegmentMagic.size() + sizeof(uint32_t);  // with the checksum
constexpr size_t kIndexFixedBytes = 80;
constexpr size_t kMemberBytes = 68;
constexpr size_t kTokenDigits = 16;
constexpr uint32_t kMembersPerMarker = 64;

/// Tokens with a dot between them.
template <size_t kCount>
std::optional<std::array<uint64_t, kCount>> parse_tokens(std::string_view text) {
  if (text.size() != kCount * (kTokenDigits + 1) - 1) return std::nullopt;
  std::array<uint64_t, kCount> tokens{};
  for (size_t i = 0; i < kCount; ++i) {
    const size_t at = i * (kTokenDigits + 1);
    const std::optional<uint64_t> token = parse_shared_token(text.substr(at, kTokenDigits));
    if (!token || (i > 0 && text[at - 1] != '.')) return std::nullopt;
    tokens[i] = *token;
  }
  return tokens;
}

std::string segment_leaf(const SegmentName& name) {
  std::string leaf = shared_token(static_cast<uint64_t>(name.id));
  for (const uint64_t token : {uint64_t{name.published_s}, uint64_t{name.objects},
                               name.tags.session_tag, name.tags.salt_tag, name.tags.purge_stamp}) {
    leaf += "." + shared_token(token);
  }
  return leaf;
}

bool is_object_count(uint64_t objects) {
  return objects > 0 && objects <= kSegmentObjectsMax;
}

SegmentName read_segment_name(ByteReader* in) {
  SegmentName name;
  in->raw(name.tags.ns.digest.data(), name.tags.ns.digest.size());
  name.tags.session_tag = in->u64();
  name.tags.salt_tag = in->u64();
  name.tags.purge_stamp = in->u64();
  name.id = SegmentId{in->u64()};
  name.published_s = in->u32();
  name.objects = in->u32();
  return name;
}

std::optional<SegmentMember> read_member(ByteReader* in) {
  SegmentMember member;
  in->raw(member.key.digest.data(), member.key.digest.size());
  member.logical_bytes = in->u32();
  member.header_bytes = in->u32();
  member.data_bytes = in->u32();
  member.expires_s = in->u32();
  const uint32_t kind = in->u32();
  member.position = {static_cast<UnitKind>(kind), in->u64(), in->u64()};
  constexpr uint64_t kDataBytesMax = kObjectBytesMax + kSectionsMax * kSectorBytes;
  const bool has_sectors =
      member.header_bytes % kSectorBytes == 0 && member.data_bytes % kSectorBytes == 0;
  const bool has_header = member.header_bytes > 0 && member.header_bytes <= kHeaderBytesMax;
  const bool has_data = member.logical_bytes > 0 && member.logical_bytes <= kObjectBytesMax &&
                        member.logical_bytes <= member.data_bytes &&
                        member.data_bytes <= kDataBytesMax;
  const bool has_position =
      kind <= static_cast<uint32_t>(kLastUnitKind) && (kind == 0 || member.position.unit != 0);
  if (!has_sectors || !has_header || !has_data || !has_position) return std::nullopt;
  return member;
}
}  // namespace

uint64_t session_tag_of(std::string_view session) {
  return session.empty() ? 0 : ChunkKeyHash()(sha256(session)) | 1;
}

std::string segment_folder(const NamespaceDigest& ns) {
  return std::string(kSharedSegments) + "/" + ns.hex();
}

std::string segment_path(const SegmentName& name) {
  return segment_folder(name.tags.ns) + "/" + segment_leaf(name);
}

std::string segment_aside_path(const char* folder, const SegmentName& name) {
  return std::string(folder) + "/" + name.tags.ns.hex() + "." + segment_leaf(name);
}

std::optional<SegmentName> parse_segment_name(const NamespaceDigest& ns, std::string_view text) {
  const auto tokens = parse_tokens<6>(text);
  if (!tokens) return std::nullopt;
  const auto [id, published_s, objects, session_tag, salt_tag, purge_stamp] = *tokens;
  if (published_s > UINT32_MAX || !is_object_count(objects)) return std::nullopt;
  return SegmentName{{ns, session_tag, salt_tag, purge_stamp},
                     SegmentId{id},
                     static_cast<uint32_t>(published_s),
                     static_cast<uint32_t>(objects)};
}

void SegmentIndex::place_members() {
  uint64_t offset = segment_head_bytes(name.objects);
  for (SegmentMember& member : members) {
    member.offset = offset;
    offset += member.stored_bytes();
  }
}

uint32_t SegmentIndex::expires_s() const {
  const auto [first, last] = std::ranges::minmax_element(members, {}, &SegmentMember::expires_s);
  return first->expires_s == 0 ? 0 : last->expires_s;
}

SharedPlace SegmentIndex::place_of(uint32_t member) const {
  const SegmentMember& its = members[member];
  const SharedGeneration generation = SharedGeneration::of(name.published_s, its.logical_bytes);
  return {{name.tags.ns, its.key, generation}, segment_path(name), its.offset, its.stored_bytes()};
}

void write_segment_index(const SegmentIndex& index, ByteWriter* out) {
  const SegmentName& name = index.name;
  out->raw(name.tags.ns.digest.data(), name.tags.ns.digest.size());
  out->u64(name.tags.session_tag);
  out->u64(name.tags.salt_tag);
  out->u64(name.tags.purge_stamp);
  out->u64(static_cast<uint64_t>(name.id));
  out->u32(name.published_s);
  out->u32(name.objects);
  out->u32(index.is_durable ? 1 : 0);
  out->u32(index.saved_s);
  for (const SegmentMember& member : index.members) {
    out->raw(member.key.digest.data(), member.key.digest.size());
    out->u32(member.logical_bytes);
    out->u32(member.header_bytes);
    out->u32(member.data_bytes);
    out->u32(member.expires_s);
    out->u32(static_cast<uint32_t>(member.position.kind));
    out->u64(member.position.unit);
    out->u64(member.position.before);
  }
}

std::optional<SegmentIndex> read_segment_index(ByteReader* in) {
  SegmentIndex index;
  index.name = read_segment_name(in);
  index.is_durable = in->u32() != 0;
  index.saved_s = in->u32();
  const uint32_t objects = index.name.objects;
  if (!is_object_count(objects) || in->left() < objects * kMemberBytes) return std::nullopt;
  index.members.reserve(objects);
  while (index.members.size() < objects) {
    const std::optional<SegmentMember> member = read_member(in);
    if (!member) return std::nullopt;
    index.members.push_back(*member);
  }
  index.place_members();
  return index;
}

uint64_t segment_head_bytes(uint32_t objects) {
  return sectors_of(0, kHeadPrefixBytes + kIndexFixedBytes + objects * kMemberBytes).bytes;
}

std::string encode_segment_head(const SegmentIndex& index) {
  ByteWriter fields;
  write_segment_index(index, &fields);
  std::string rest = fields.take();
  rest.resize(segment_head_bytes(index.name.objects) - kHeadPrefixBytes);
  ByteWriter head;
  head.raw(kSegmentMagic);
  head.u32(crc32c(rest));
  head.raw(rest);
  return head.take();
}

StatusOr<SegmentIndex> decode_segment_head(std::string_view bytes, const SegmentName& name) {
  ByteReader in(bytes);
  const bool has_magic = in.raw(kSegmentMagic.size()) == kSegmentMagic;
  const uint32_t crc = in.u32();
  if (has_magic && in.ok() && crc == crc32c(bytes.substr(kHeadPrefixBytes))) {
    std::optional<SegmentIndex> index = read_segment_index(&in);
    if (index && index->name == name) return std::move(*index);
  }
  return error(StatusCode::kDataLoss, segment_path(name) + ": its index is damaged");
}

std::optional<SegmentName> name_in_segment_head(std::string_view first_sector) {
  if (!first_sector.starts_with(kSegmentMagic)) return std::nullopt;
  ByteReader in(first_sector);
  (void)in.raw(kHeadPrefixBytes);
  const SegmentName name = read_segment_name(&in);
  return in.ok() ? std::optional(name) : std::nullopt;
}

std::string erased_folder(SegmentId id) {
  return std::string(kSharedErased) + "/" + shared_token(static_cast<uint64_t>(id));
}

std::optional<SegmentId> parse_erased_folder(std::string_view text) {
  const std::optional<uint64_t> id = parse_shared_token(text);
  return id ? std::optional(SegmentId{*id}) : std::nullopt;
}

std::vector<std::string> erased_markers(const std::vector<uint32_t>& members) {
  std::map<uint32_t, uint64_t> bits_by_word;
  for (const uint32_t member : members) {
    bits_by_word[member / kMembersPerMarker] |= uint64_t{1} << member % kMembersPerMarker;
  }
  std::vector<std::string> markers;
  markers.reserve(bits_by_word.size());
  for (const auto& [word, bits] : bits_by_word) {
    markers.push_back(shared_token(word) + "." + shared_token(bits));
  }
  return markers;
}

std::vector<uint32_t> erased_members(const std::vector<std::string>& markers) {
  std::set<uint32_t> members;
  for (const std::string& marker : markers) {
    const auto tokens = parse_tokens<2>(marker);
    if (!tokens) continue;
    const auto [word, bits] = *tokens;
    if (word >= kSegmentObjectsMax / kMembersPerMarker) continue;
    for (uint32_t bit = 0; bit < kMembersPerMarker; ++bit) {
      if ((bits >> bit & 1) == 0) continue;
      members.insert(static_cast<uint32_t>(word) * kMembersPerMarker + bit);
    }
  }
  return {members.begin(), members.end()};
}
}  // namespace terrace
