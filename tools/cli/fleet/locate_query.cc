#include "tools/cli/fleet/locate_query.h"

#include <algorithm>
#include <nlohmann/json.hpp>

#include "tools/cli/hex_key.h"

namespace terrace {
namespace {
using QueryJson = nlohmann::json;

Status bad_query(const std::string& message) {
  return error(StatusCode::kInvalidArgument, message);
}

bool is_number_up_to(const QueryJson& value, uint64_t limit) {
  return value.is_number_unsigned() && value.get<uint64_t>() <= limit;
}

Status check_list(const std::string& name, const QueryJson& list, size_t limit) {
  if (list.is_array() && list.size() <= limit) return ok_status();
  return bad_query(name + " must be a list of at most " + std::to_string(limit) + " items");
}

Status read_query_field(const std::string& name, const QueryJson& value, LocateQuery* query) {
  if (name == "namespace" || name == "model") {
    if (!value.is_string()) return bad_query(name + " must be a text");
    (name == "model" ? query->model : query->ns) = value.get<std::string>();
  } else if (name == "ranks") {
    if (!is_number_up_to(value, kLocateRanksMax) || value.get<uint32_t>() == 0) {
      return bad_query("ranks must be 1 to " + std::to_string(kLocateRanksMax));
    }
    query->ranks = value.get<uint32_t>();
  } else if (name == "token_ids") {
    TERRACE_RETURN_IF_ERROR(check_list(name, value, kLocateTokensMax));
    for (const QueryJson& token : value) {
      if (!is_number_up_to(token, INT32_MAX)) {
        return bad_query("token_ids[" + std::to_string(query->tokens.size()) +
                         "] must be a whole number from 0 to 2147483647");
      }
      query->tokens.push_back(token.get<uint32_t>());
    }
  } else if (name == "keys") {
    TERRACE_RETURN_IF_ERROR(check_list(name, value, kLocateKeysMax));
    for (const QueryJson& text : value) {
      const auto key = text.is_string() ? key_of_hex(text.get<std::string>()) : std::nullopt;
      if (!key) {
        return bad_query("keys[" + std::to_string(query->keys.size()) + "] must be 64 hex digits");
      }
      query->keys.push_back(*key);
    }
  } else {
    return bad_query("there is no field \"" + name.substr(0, 64) +
                     "\", only token_ids, keys, namespace, model and ranks");
  }
  return ok_status();
}
}  // namespace

StatusOr<LocateQuery> parse_locate_query(std::string_view body) {
  // A query has one object and one list. More of them would cost far more memory than their text.
  constexpr ptrdiff_t kBracketsMax = 64;
  if (std::ranges::count_if(body, [](char c) { return c == '[' || c == '{'; }) > kBracketsMax) {
    return bad_query("the body has nested lists or objects; ask for one prompt at a time");
  }
  const QueryJson fields = QueryJson::parse(body, nullptr, false);
  if (!fields.is_object()) {
    return bad_query(R"(the body must be a JSON object, such as {"token_ids": [1, 2, 3]})");
  }
  LocateQuery query;
  int lists = 0;
  for (const auto& [name, value] : fields.items()) {
    if (value.is_null()) continue;
    TERRACE_RETURN_IF_ERROR(read_query_field(name, value, &query));
    lists += value.is_array() ? 1 : 0;
  }
  if (lists != 1) return bad_query("give either token_ids or keys");
  if (!query.keys.empty() && query.ranks != 1) return bad_query("ranks is only for token_ids");
  return query;
}
}  // namespace terrace
