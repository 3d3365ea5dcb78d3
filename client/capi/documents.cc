// The calls of terrace_documents.h.
#include "client/documents.h"

#include <cstring>

#include "client/capi/handle.h"
#include "client/capi/terrace_documents.h"

namespace terrace::capi {
namespace {

Quality quality_of(int32_t given) {
  return given == TERRACE_EXACT ? Quality::exact : Quality::approximate;
}

DocumentId document_of(const terrace_document& from) {
  return {keys_of(from.digest, 1)[0], from.tokens, quality_of(from.quality)};
}

void write_document(const DocumentId& from, terrace_document* to) {
  std::memcpy(to->digest, from.digest.digest.data(), sizeof(to->digest));
  to->tokens = from.tokens;
  to->quality = static_cast<int32_t>(from.quality);
}
}  // namespace
}  // namespace terrace::capi

namespace capi = terrace::capi;

void terrace_document_root(const uint32_t* prefix, size_t count, const void* extra,
                           size_t extra_bytes, terrace_document* root) {
  capi::write_document(
      terrace::document_root({prefix, count}, {static_cast<const char*>(extra), extra_bytes}),
      root);
}

void terrace_document_behind(const terrace_document* before, const uint32_t* tokens, uint32_t count,
                             int32_t quality, terrace_document* document) {
  capi::write_document(terrace::document_behind(capi::document_of(*before), {tokens, count},
                                                capi::quality_of(quality)),
                       document);
}

int32_t terrace_open_documents(terrace_client* client, const char* name,
                               const terrace_fingerprint* model, uint32_t* ns) {
  const auto identity = capi::fingerprint_of(model);
  if (!identity.ok()) return capi::report(identity.status());
  return capi::open_namespace(client, name, terrace::document_fingerprint(*identity), ns);
}

int32_t terrace_document_keys(terrace_client* client, uint32_t ns, const terrace_document* document,
                              uint32_t shard, uint8_t* keys) {
  const auto found = terrace::document_keys(*client->client, terrace::NamespaceId{ns},
                                            capi::document_of(*document), shard);
  if (found.ok() && !found->empty()) {
    std::memcpy(keys, found->data(), found->size() * sizeof(terrace::ChunkKey));
  }
  return capi::report(found.status());
}

// NOLINTNEXTLINE(readability-function-size): the parameters are those of the C interface
int32_t terrace_document_anchors(terrace_client* client, uint32_t ns, const terrace_document* root,
                                 const uint32_t* tokens, uint32_t count, uint32_t* positions,
                                 uint8_t* keys, uint32_t* found) {
  const std::span<const uint32_t> text(tokens, count);
  const terrace::DocumentId scope = capi::document_of(*root);
  *found = 0;
  for (const uint32_t position : terrace::anchor_positions(text)) {
    const auto key = terrace::anchor_key(*client->client, terrace::NamespaceId{ns}, scope,
                                         text.subspan(position).first<terrace::kAnchorTokens>());
    if (!key.ok()) return capi::report(key.status());
    positions[*found] = position;
    std::memcpy(keys + size_t{*found} * sizeof(terrace::ChunkKey), &*key,
                sizeof(terrace::ChunkKey));
    ++*found;
  }
  return capi::report(terrace::ok_status());
}
