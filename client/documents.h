// Names and keys of document chunks: KV that an engine can load at any position of a prompt.
//
//   auto ns = client->open_namespace("llama-documents", document_fingerprint(model));
//   const DocumentId id = document_behind(document_root(system_prompt), tokens);
//   auto keys = document_keys(*client, *ns, id);   // then look up, load and save as any chunks
//
// A document is cut into chunks from its own first token on. Its chunks hold K before RoPE, V, and
// the token ids. So an engine that loads them rotates K to the new positions, and the result is
// approximate unless the same tokens precede the document as when it was computed.
//
// Look up each document as a prompt of its own. The nodes then value it by its own uses, and keep
// it on one node. A path of the knowledge tree (RAGCache, TOCS 2026) is one prompt: the keys of
// a = document_behind(root, A), then those of document_behind(a, B), and so on.
//
// No key of Client::prefix_keys() equals a key of a document, so an exact request cannot load one.
// All functions are thread-safe, and use no network. docs/reference/formats.md has the bytes.
#pragma once
#include <cstdint>
#include <span>
#include <string_view>
#include <vector>

#include "client/terrace.h"

namespace terrace {

/// How KV relates to that of a full prefill of the same tokens.
enum class Quality : uint8_t {
  exact = 0,        // equal within rounding
  approximate = 1,  // computed from KV that was moved or lossy, or with another mask
};

/// Fills the token plane behind the end of a document.
inline constexpr uint32_t kNoToken = ~uint32_t{0};

/// A document together with all that preceded it when its KV was computed.
struct DocumentId {
  ChunkKey digest;
  uint32_t tokens = 0;  // of the document alone; 0 for a root
  Quality quality = Quality::exact;
  bool operator==(const DocumentId&) const = default;
};

/// The root of a knowledge tree: the shared prefix, such as a system prompt. It may be empty.
/// `extra`: anything else that changes the KV or must keep users apart, such as a cache salt.
DocumentId document_root(std::span<const uint32_t> prefix, std::string_view extra = {});
/// The document `tokens`, computed directly behind `before`. It is approximate if `quality` or
/// `before` is, and then has other keys. At most 2^32 - 1 tokens.
DocumentId document_behind(const DocumentId& before, std::span<const uint32_t> tokens,
                           Quality quality = Quality::exact);

/// The fingerprint of the namespace for a model's documents. It adds a last layer to the geometry,
/// whose one K plane has a uint32_t for each token: its id, or kNoToken.
Fingerprint document_fingerprint(Fingerprint model);
/// The keys of all chunks of a document. The last chunk is padded. `shard` is the tensor-parallel
/// rank. kInvalidArgument: the namespace has no tokens_per_chunk. kNotFound: it is not open.
StatusOr<std::vector<ChunkKey>> document_keys(const Client& client, NamespaceId ns,
                                              const DocumentId& document, uint32_t shard = 0);

/// The tokens of an anchor: a short passage by which a document is found in a prompt.
inline constexpr uint32_t kAnchorTokens = 20;
/// Of so many consecutive positions, at least one begins an anchor.
inline constexpr uint32_t kAnchorWindow = 16;

/// The ascending positions at which the anchors of a text begin. A rolling hash of the tokens
/// chooses them (winnowing; Schleimer et al., SIGMOD 2003). So two texts that share a passage of
/// kAnchorTokens + kAnchorWindow - 1 tokens share an anchor in it. A shorter text has none. About
/// one position in nine is chosen. At most 2^32 - 1 tokens.
std::vector<uint32_t> anchor_positions(std::span<const uint32_t> tokens);
/// The key of the anchor with these tokens, in a namespace of raw objects. `root` keeps users
/// apart: a document_root() without a prefix. kNotFound: the namespace is not open.
StatusOr<ChunkKey> anchor_key(const Client& client, NamespaceId ns, const DocumentId& root,
                              std::span<const uint32_t, kAnchorTokens> tokens);
}  // namespace terrace
