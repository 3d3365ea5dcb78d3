#include "tools/cli/fleet/vllm_hashes.h"

#include <charconv>

#include "base/bytes.h"
#include "base/identity.h"

namespace terrace {
namespace {

// The opcodes of pickle protocol 5.
enum PickleCode : uint8_t {
  kPickleMark = '(',
  kPickleStop = '.',
  kPickleShortBytes = 'C',
  kPickleInt4 = 'J',
  kPickleInt1 = 'K',
  kPickleInt2 = 'M',
  kPickleNone = 'N',
  kPickleTuple = 't',
  kPickleProtocol = 0x80,
  kPickleTuple1 = 0x85,  // those of two and three items follow
  kPickleTuple3 = 0x87,
  kPickleShortText = 0x8c,
  kPickleMemoize = 0x94,
  kPickleFrame = 0x95,
};

/// Ends the pickle of one container or text.
std::string framed_pickle(ByteWriter* body) {
  body->u8(kPickleMemoize);
  body->u8(kPickleStop);
  ByteWriter out;
  out.u8(kPickleProtocol);
  out.u8(5);
  out.u8(kPickleFrame);
  out.u64(body->size());
  out.raw(body->take());
  return out.take();
}

std::string pickled_seed(std::string_view seed) {
  ByteWriter out;
  out.u8(kPickleShortText);
  out.u8(static_cast<uint8_t>(seed.size()));
  out.raw(seed);
  return framed_pickle(&out);
}

/// A tuple of the tokens, with None before them if `after_none`. Without the opcode that memoizes
/// it.
void pickle_tokens(std::span<const uint32_t> tokens, bool after_none, ByteWriter* out) {
  const size_t items = tokens.size() + (after_none ? 1 : 0);
  const bool is_short = items <= 3;
  if (!is_short) out->u8(kPickleMark);
  if (after_none) out->u8(kPickleNone);
  for (const uint32_t token : tokens) {
    const size_t bytes = token <= 0xff ? 1 : token <= 0xffff ? 2 : 4;
    out->u8(bytes == 1 ? kPickleInt1 : bytes == 2 ? kPickleInt2 : kPickleInt4);
    out->raw(&token, bytes);
  }
  out->u8(static_cast<uint8_t>(is_short ? kPickleTuple1 + items - 1 : size_t{kPickleTuple}));
}

/// The tuple (parent, tokens, None), or (parent, tokens, (None, *ahead)).
std::string pickled_block(const ChunkKey& parent, std::span<const uint32_t> tokens,
                          std::span<const uint32_t> ahead) {
  ByteWriter out;
  out.u8(kPickleShortBytes);
  out.u8(sizeof(parent));
  out.raw(parent.digest.data(), sizeof(parent));
  out.u8(kPickleMemoize);
  pickle_tokens(tokens, false, &out);
  out.u8(kPickleMemoize);
  if (!ahead.empty()) pickle_tokens(ahead, true, &out);
  out.u8(ahead.empty() ? kPickleNone : kPickleMemoize);
  out.u8(kPickleTuple3);
  return framed_pickle(&out);
}

// The major types of RFC 8949.
enum class CborType : uint8_t { number = 0, bytes = 2, text = 3, array = 4, simple = 7 };

void cbor_head(CborType type, size_t value, ByteWriter* out) {
  const size_t major = size_t{static_cast<uint8_t>(type)} << 5;
  if (value < 24) return out->u8(static_cast<uint8_t>(major | value));
  const size_t log_bytes = value <= 0xff ? 0 : value <= 0xffff ? 1 : 2;
  out->u8(static_cast<uint8_t>(major | (24 + log_bytes)));
  for (size_t i = size_t{1} << log_bytes; i-- > 0;) out->u8(static_cast<uint8_t>(value >> (8 * i)));
}

std::string cbor_seed(std::string_view seed) {
  ByteWriter out;
  cbor_head(CborType::text, seed.size(), &out);
  out.raw(seed);
  return out.take();
}

std::string cbor_block(const ChunkKey& parent, std::span<const uint32_t> tokens,
                       std::span<const uint32_t> ahead) {
  constexpr size_t kCborNull = 22;
  ByteWriter out;
  cbor_head(CborType::array, 3, &out);
  cbor_head(CborType::bytes, sizeof(parent), &out);
  out.raw(parent.digest.data(), sizeof(parent));
  cbor_head(CborType::array, tokens.size(), &out);
  for (const uint32_t token : tokens) cbor_head(CborType::number, token, &out);
  if (!ahead.empty()) cbor_head(CborType::array, 1 + ahead.size(), &out);
  cbor_head(CborType::simple, kCborNull, &out);
  for (const uint32_t token : ahead) cbor_head(CborType::number, token, &out);
  return out.take();
}
}  // namespace

uint32_t vllm_lookahead_tokens(std::string_view block_hash) {
  constexpr std::string_view kPrefix = "lookahead ";
  if (!block_hash.starts_with(kPrefix)) return 0;
  uint8_t tokens = 0;  // stays 0 if the rest is no small number
  std::from_chars(block_hash.data() + kPrefix.size(), block_hash.data() + block_hash.size(),
                  tokens);
  return tokens;
}

std::vector<ChunkKey> vllm_block_hashes(const VllmHashing& hashing,
                                        std::span<const uint32_t> tokens, uint32_t block_tokens,
                                        uint32_t lookahead) {
  const bool pickles = hashing.algorithm == VllmHashing::Algorithm::sha256;
  ChunkKey hash = sha256((pickles ? pickled_seed : cbor_seed)(hashing.seed));
  std::vector<ChunkKey> hashes;
  for (; tokens.size() >= block_tokens + lookahead; tokens = tokens.subspan(block_tokens)) {
    hash = sha256((pickles ? pickled_block : cbor_block)(hash, tokens.first(block_tokens),
                                                         tokens.subspan(block_tokens, lookahead)));
    hashes.push_back(hash);
  }
  return hashes;
}

std::string vllm_object_name(const ChunkKey& hash, uint16_t rank) {
  ByteWriter out;
  out.raw(hash.digest.data(), sizeof(hash));
  out.u16(rank);
  return out.take();
}
}  // namespace terrace
