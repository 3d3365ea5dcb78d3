// Parses a KV geometry from the command line. Pure functions.
#pragma once
#include <string>
#include <string_view>

#include "base/geometry.h"
#include "base/status.h"

namespace terrace {

/// Parses for example "layers=32,kv_heads=8,head_dim=128,dtype=bf16,tokens=512". "v_head_dim=128"
/// gives V another width than K, "planes=joined" stores both in one plane. A preset may come
/// first: "small" (32 KiB per chunk), "llama-8b" (64 MiB) or "qwen-7b" (28 MiB). It gives the
/// fields that are missing; the default is "small". kInvalidArgument: the message names the field
/// and its valid values.
StatusOr<Geometry> parse_geometry(std::string_view text);
/// Multiplies the tokens per chunk, and so its bytes, by `scale`; the result is at least one token.
/// kInvalidArgument unless 0 < scale <= 64.
StatusOr<Geometry> scale_geometry(Geometry geometry, double scale);
/// For example "4 layers x 2 heads x 32 x bf16, 32 tokens: 32 KiB".
std::string describe(const Geometry& geometry);
}  // namespace terrace
