// Changes the tokens in the text of a configuration, and leaves its other lines as they are. Tokens
// are named by their digests. Pure.
#pragma once
#include <string>

namespace terrace {

/// Gives `fresh` all that `known` has: a copy of its table [[token]], or a place in its list.
std::string with_second_token(const std::string& toml, const std::string& known,
                              const std::string& fresh);
/// A digest in another place than a table [[token]] or the list token_sha256 stays.
std::string without_token(const std::string& toml, const std::string& digest);
/// Whether the text has the digest outside comments.
bool has_token(const std::string& toml, const std::string& digest);
}  // namespace terrace
