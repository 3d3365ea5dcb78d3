#include "tools/cli/try/json_fields.h"

#include <cstdlib>
#include <nlohmann/json.hpp>

namespace terrace {
namespace {
constexpr int kFieldDepthMax = 8;

void collect_fields(const nlohmann::json& value, const std::string& path, int depth,
                    std::map<std::string, std::string>* fields) {
  if (value.is_null() || value.is_discarded() || depth > kFieldDepthMax) return;
  if (value.is_primitive()) {
    (*fields)[path] = value.is_string() ? value.get<std::string>() : value.dump();
    return;
  }
  for (const auto& item : value.items()) {
    collect_fields(item.value(), path + "/" + item.key(), depth + 1, fields);
  }
}
}  // namespace

JsonFields::JsonFields(std::string_view json) {
  collect_fields(nlohmann::json::parse(json, nullptr, false), "", 0, &values_);
}

std::string JsonFields::text(const std::string& path) const {
  return has(path) ? values_.at(path) : std::string();
}

int64_t JsonFields::count(const std::string& path) const {
  return count_in(text(path));
}

int64_t count_in(const std::string& text) {
  const double number = std::strtod(text.c_str(), nullptr);
  return number >= 0 && number <= 1e15 ? static_cast<int64_t>(number) : 0;
}
}  // namespace terrace
