// The results of operations, and the list of nodes, as arrays that one call frees.
#include <algorithm>
#include <array>
#include <cstring>
#include <functional>
#include <string>
#include <utility>
#include <vector>

#include "client/capi/handle.h"
#include "client/capi/terrace_prompt.h"

namespace terrace::capi {
namespace {

/// A result and what its pointers name. `shown` comes first: the caller has a pointer to it.
struct Result {
  terrace_result shown{};
  Completion from;
  std::string message;
  std::vector<int32_t> codes;
  std::vector<terrace_key_info> infos;
  std::vector<uint8_t> restorable, runs;
  std::vector<terrace_entry> entries;
};

terrace_entry entry_of(const ObjectEntry& from) {
  terrace_entry to{};
  std::memcpy(to.key, from.key.digest.data(), sizeof(to.key));
  to.name = from.raw_key.data();
  to.name_bytes = from.raw_key.size();
  to.bytes = from.info.bytes;
  return to;
}

void fill_keys(Result* result) {
  for (const StatusCode code : result->from.key_codes) {
    result->codes.push_back(static_cast<int32_t>(code));
  }
  result->infos.reserve(result->from.keys.size());
  for (const KeyInfo& info : result->from.keys) {
    result->codes.push_back(static_cast<int32_t>(info.code));
    result->infos.push_back(
        {static_cast<int32_t>(info.code), info.tiers, info.bytes, info.load_us});
  }
  terrace_result& shown = result->shown;
  shown.count = result->codes.size();
  shown.codes = result->codes.empty() ? nullptr : result->codes.data();
  shown.infos = result->infos.empty() ? nullptr : result->infos.data();
}

/// Makes an array with an entry for each node. The strings follow it, so that one call frees both.
template <class Entry, class EntryOf>
size_t list_nodes(const terrace_client& client, Entry** entries, const EntryOf& entry) {
  const std::vector<NodeInfo> from = client.client->nodes();
  size_t bytes = from.size() * sizeof(Entry);
  for (const NodeInfo& node : from) {
    bytes += node.endpoint.size() + node.node_id.size() + node.version.size() + 3;
  }
  char* const block = new char[bytes];
  char* free_text = block + from.size() * sizeof(Entry);
  const auto copy = [&free_text](const std::string& text) {
    std::memcpy(free_text, text.c_str(), text.size() + 1);
    return std::exchange(free_text, free_text + text.size() + 1);
  };
  *entries = reinterpret_cast<Entry*>(block);
  for (size_t i = 0; i < from.size(); ++i) {
    const terrace_node node{copy(from[i].endpoint), copy(from[i].node_id), copy(from[i].version),
                            static_cast<int32_t>(from[i].data_path), from[i].up ? 1 : 0};
    (*entries)[i] = entry(terrace_member{node, static_cast<uint64_t>(from[i].id),
                                         static_cast<int32_t>(from[i].state)});
  }
  return from.size();
}
}  // namespace

terrace_result* make_result(Completion completion) {
  auto result = std::make_unique<Result>();
  result->from = std::move(completion);
  const Completion& from = result->from;
  terrace_result& shown = result->shown;
  shown.op = static_cast<uint64_t>(from.op);
  shown.user_tag = from.user_tag;
  shown.code = static_cast<int32_t>(from.status.code());
  result->message = from.status.ok() ? std::string() : from.status.to_string();
  shown.message = result->message.c_str();
  fill_keys(result.get());
  shown.longest = from.longest;
  result->restorable.assign(from.restorable.begin(), from.restorable.end());
  shown.restorable = result->restorable.data();
  shown.chunks = result->restorable.size();
  result->runs.assign(from.runs.begin(), from.runs.end());
  shown.runs = result->runs.data();
  shown.run_count = result->runs.size();
  shown.claim_stamp = from.claim_stamp ? &*from.claim_stamp : nullptr;
  shown.lease = static_cast<uint64_t>(from.lease);
  for (const ObjectEntry& entry : from.entries) result->entries.push_back(entry_of(entry));
  shown.entries = result->entries.data();
  shown.entry_count = result->entries.size();
  shown.cursor = from.cursor.c_str();
  shown.bytes = from.bytes;
  std::copy(from.tier_bytes.begin(), from.tier_bytes.end(), shown.tier_bytes);
  shown.elapsed_ns = static_cast<uint64_t>(from.elapsed.count());
  shown.place = std::bit_cast<terrace_place>(from.place);
  return &result.release()->shown;
}
}  // namespace terrace::capi

using terrace::Completion;
namespace capi = terrace::capi;

int terrace_event_fd(terrace_client* client) {
  return client->client->event_fd();
}

size_t terrace_drain(terrace_client* client, terrace_result** results, size_t capacity) {
  std::array<Completion, 32> done;
  size_t count = 0;
  while (count < capacity) {
    const size_t some =
        client->client->drain(std::span(done).first(std::min(done.size(), capacity - count)));
    if (some == 0) break;
    for (size_t i = 0; i < some; ++i) results[count++] = capi::make_result(std::move(done[i]));
  }
  return count;
}

int32_t terrace_wait(terrace_client* client, uint64_t op, uint32_t timeout_ms,
                     terrace_result** result) {
  *result = nullptr;
  auto done = client->client->wait(terrace::OpId{op}, std::chrono::milliseconds(timeout_ms));
  const int32_t code = capi::report(done.status());
  if (done.ok()) *result = capi::make_result(*std::move(done));
  return code;
}

void terrace_result_free(terrace_result* result) {
  delete reinterpret_cast<capi::Result*>(result);
}

size_t terrace_nodes(terrace_client* client, terrace_node** nodes) {
  return capi::list_nodes(*client, nodes, [](const terrace_member& member) { return member.node; });
}
void terrace_nodes_free(terrace_node* nodes) {
  delete[] reinterpret_cast<char*>(nodes);
}

size_t terrace_members(terrace_client* client, terrace_member** members) {
  return capi::list_nodes(*client, members, std::identity());
}
void terrace_members_free(terrace_member* members) {
  delete[] reinterpret_cast<char*>(members);
}
