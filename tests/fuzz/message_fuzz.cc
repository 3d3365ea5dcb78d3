// Goal: no message body from a peer makes a parser crash, allocate beyond its limits, or accept
// inconsistent arrays. Method: byte 0 selects the parser, and the rest is its input: packed arrays,
// deliveries, fingerprints, or protobuf bodies with fragments inside. Accepted input is packed
// again and must give the same bytes.
#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>

#include "base/check.h"
#include "base/identity.h"
#include "base/limits.h"
#include "cluster/prompt_index.h"
#include "proto/cluster_messages.h"
#include "proto/data.pb.h"
#include "proto/fetch_items.h"
#include "proto/field_count.h"
#include "proto/fragment_map.h"
#include "proto/library_logs.h"
#include "proto/message_kind.h"
#include "proto/request_fragments.h"
#include "proto/retention_hints.h"
#include "proto/run_chunks.h"

namespace terrace {
namespace {

constexpr uint8_t kParsers = 12;

void try_map(const StatusOr<FragmentMap>& map) {
  if (!map.ok()) return;
  for (const ByteRange& run : map->runs()) {
    std::vector<RemoteSpan> spans;
    const uint64_t held = map->locate(run, kFramesFragmentsMax, &spans);
    TERRACE_CHECK(held > 0 && held <= run.bytes && spans.size() <= kFramesFragmentsMax);
  }
}

void try_fragments(std::string_view bytes) {
  const auto fragments = unpack_fragments(bytes, kFragmentsPerRequestMax);
  if (!fragments.ok()) return;
  TERRACE_CHECK(pack_fragments(*fragments) == bytes);
  try_map(FragmentMap::create(*fragments));
}

void try_planes(std::string_view bytes) {
  const auto planes = unpack_planes(bytes, kSectionsMax);
  if (!planes.ok()) return;
  TERRACE_CHECK(pack_planes(*planes) == bytes);
  auto pool = std::make_shared<const PagedPool>(*planes);
  try_map(FragmentMap::create_paged(pool, {0}));
  try_map(FragmentMap::create_paged(pool, {7, 3, 4, ~0u}));
}

void try_deliveries(std::string_view bytes) {
  const auto deliveries = unpack_deliveries(bytes);
  if (!deliveries.ok()) return;
  TERRACE_CHECK(deliveries->size() <= kDeliveriesPerFrameMax);
  TERRACE_CHECK(pack_deliveries(*deliveries) == bytes);
}

void try_fingerprint(std::string_view bytes) {
  const auto fingerprint = parse_fingerprint(bytes);
  if (!fingerprint.ok()) return;
  TERRACE_CHECK(fingerprint->validate().ok());
  const std::string canonical = canonical_bytes(*fingerprint);
  const auto again = parse_fingerprint(canonical);
  TERRACE_CHECK(again.ok() && canonical_bytes(*again) == canonical);
  if (fingerprint->raw()) return;
  (void)sections_of(fingerprint->geometry, fingerprint->geometry.tokens_per_chunk);
}

void try_run_chunks(std::string_view bytes) {
  proto::ChunksBehindRuns chunks;
  if (!chunks.ParseFromArray(bytes.data(), static_cast<int>(bytes.size()))) return;
  chunks.mutable_fingerprint()->resize(sizeof(ChunkKey));  // so that most inputs get further
  for (const size_t run : {0u, 1u, kKeysPerRequestMax}) {
    const auto keys = keys_of_run(chunks, run);
    TERRACE_CHECK(!keys.ok() || keys->size() <= kKeysPerRequestMax);
  }
}

void try_requests(std::string_view bytes) {
  try_run_chunks(bytes);
  const auto size = static_cast<int>(bytes.size());
  proto::FetchRequest fetch;
  if (fetch.ParseFromArray(bytes.data(), size)) {
    auto places = RequestFragments::create(fetch.pool());
    for (int i = 0; places.ok() && i < fetch.items_size(); ++i) {
      try_map(places->next(fetch.items(i).fragments(), fetch.items(i).blocks()));
    }
    if (const auto items = read_fetch_items(fetch); items.ok()) {
      for (const WantedObject& item : *items) try_map(item.map);
    }
  }
  proto::PutRequest put;
  if (put.ParseFromArray(bytes.data(), size)) {
    (void)unpack_sections(put.sections());
    (void)view_keys(put.parent(), 1);
    auto places = RequestFragments::create(put.pool());
    if (places.ok()) try_map(places->next(put.fragments(), put.blocks()));
  }
  proto::MatchRequest match;
  if (match.ParseFromArray(bytes.data(), size)) {
    for (const auto& group : match.groups()) (void)view_keys(group.keys(), kKeysPerRequestMax);
  }
}

void try_prompt_messages(const std::string& bytes) {
  proto::PromptUsed used;
  if (used.ParseFromString(bytes)) {  // the node trusts the count, and parses afterwards
    const size_t counted =
        count_fields(std::as_bytes(std::span(bytes)), proto::PromptUsed::kPartsFieldNumber);
    TERRACE_CHECK(counted >= static_cast<size_t>(used.parts_size()));
  }
  proto::AddHints hints;
  if (!hints.ParseFromString(bytes) || hints.holder() == 0) return;
  const auto keys = view_keys(hints.keys(), kKeysPerRequestMax);
  if (!keys.ok()) return;
  PromptIndex index(2);
  for (const ChunkKey& key : *keys) {
    const uint64_t name = ChunkKeyHash()(key);
    index.add_hint(name, NodeId{hints.holder()});
    TERRACE_CHECK(index.hints_for({&name, 1}).size() == 1);
  }
}

void try_descriptions(const std::string& bytes) {
  proto::DescribeReply reply;
  if (!reply.ParseFromString(bytes)) return;
  for (const auto& object : reply.objects()) {
    (void)unpack_sections(object.sections());
    (void)view_keys(object.parent(), 1);
    const auto retention = unpack_retention(object.retention());
    TERRACE_CHECK(!retention.ok() || retention->validate().ok());
  }
}

void try_cluster_view(const std::string& bytes) {
  proto::ClusterView message;
  if (!message.ParseFromString(bytes)) return;
  const auto view = unpack_cluster_view(message);
  if (!view.ok()) return;
  pack_cluster_view(*view, &message);
  const auto again = unpack_cluster_view(message);
  TERRACE_CHECK(again.ok() && *again == *view && view->copies_for(0) == 1);
}

std::string hints_seed() {
  proto::AddHints hints;
  hints.set_keys(std::string(3 * sizeof(ChunkKey), 'k'));
  hints.set_holder(7);
  proto::PromptUsed used;
  used.add_parts()->set_names("12345678");
  return hints.SerializeAsString() + used.SerializeAsString();
}

std::string descriptions_seed(std::span<const SectionSpec> sections) {
  proto::DescribeReply reply;
  proto::DescribeReply::Object* const object = reply.add_objects();
  object->set_sections(pack_sections(sections));
  object->set_parent(std::string(sizeof(ChunkKey), 'k'));
  object->mutable_retention()->set_ttl_s(60);
  return reply.SerializeAsString();
}

std::string cluster_view_seed() {
  proto::ClusterView message;
  pack_cluster_view({3, {{"a", "a:1", 1, "rack", "host", NodeState::up}}, {0.5, 1}}, &message);
  return message.SerializeAsString();
}
}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const uint8_t* data, size_t size) {
  if (size == 0) return 0;
  terrace::silence_library_logs();  // Protobuf reports each text that is not UTF-8
  // An exact copy, so that a sanitizer detects a read past the end.
  const std::string input(reinterpret_cast<const char*>(data + 1), size - 1);
  switch (data[0] % kParsers) {
    case 0:
      try_fragments(input);
      break;
    case 1:
      try_deliveries(input);
      break;
    case 2:
      try_fingerprint(input);
      break;
    case 3:
      try_requests(input);
      break;
    case 4:
      if (const auto infos = unpack_infos(input, kKeysPerRequestMax); infos.ok()) {
        TERRACE_CHECK(infos->size() * kWireInfoBytes == input.size());
      }
      break;
    case 5:
      if (const auto sections = unpack_sections(input); sections.ok()) {
        TERRACE_CHECK(pack_sections(*sections) == input);
        TERRACE_CHECK(total_bytes(*sections) <= kObjectBytesMax);
      }
      break;
    case 6:
      if (const auto words = unpack_words(input, kBodyBytesMax / 4); words.ok()) {
        TERRACE_CHECK(pack_words(*words) == input);
      }
      break;
    case 7:
      try_planes(input);
      break;
    case 9:
      try_prompt_messages(input);
      break;
    case 10:
      try_descriptions(input);
      break;
    case 11:
      try_cluster_view(input);
      break;
    default:
      if (const auto keys = view_keys(input, kKeysPerRequestMax); keys.ok()) {
        TERRACE_CHECK(pack_keys(*keys) == input);
      }
  }
  return 0;
}

/// One valid input for each parser.
extern "C" size_t TerraceFuzzSeed(size_t i, uint8_t* out, size_t out_max) {
  Fingerprint model;
  model.model_id = "m";
  model.geometry.tokens_per_chunk = 16;
  model.geometry.layers.assign(2, {2, 64, Dtype::bf16, Attention::gqa, 0, -1, 0});
  const Fragment fragments[] = {{0, RegionId{1}, 64, 4096}, {4096, RegionId{2}, 0, 100}};
  const std::vector<SectionSpec> sections = sections_of(model.geometry, 16);
  Delivery delivery;
  delivery.bytes = 70'000;
  delivery.crcs = {1, 2};
  proto::FetchRequest fetch;
  fetch.add_items()->set_fragments(pack_fragments(fragments));
  const PoolPlane planes[] = {{0, RegionId{1}, 64, 4096, 512}, {2048, RegionId{2}, 0, 512, 512}};
  const uint32_t blocks[] = {3, 1, 2, 9};
  fetch.set_pool(pack_planes(planes));
  fetch.add_items()->set_blocks(pack_words(blocks));
  const ChunkKey key;
  if (i == kParsers) {  // the packed form of the same parser's input
    fetch.clear_items();
    fetch.set_keys(pack_keys({&key, 1}) + pack_keys({&key, 1}));
    fetch.set_blocks(pack_words(blocks) + pack_words(blocks));
    i = 3;
  }
  const std::string infos = pack_infos(std::vector<WireInfo>(1));
  const uint32_t words[] = {1, 2, 3};
  const std::string seeds[kParsers] = {pack_fragments(fragments),
                                       pack_deliveries({&delivery, 1}),
                                       canonical_bytes(model),
                                       fetch.SerializeAsString(),
                                       infos,
                                       pack_sections(sections),
                                       pack_words(words),
                                       pack_planes(planes),
                                       pack_keys({&key, 1}),
                                       hints_seed(),
                                       descriptions_seed(sections),
                                       cluster_view_seed()};
  if (i >= kParsers) return 0;
  TERRACE_CHECK(seeds[i].size() + 1 <= out_max);
  out[0] = static_cast<uint8_t>(i);
  std::copy(seeds[i].begin(), seeds[i].end(), out + 1);
  return seeds[i].size() + 1;
}
}  // namespace terrace
