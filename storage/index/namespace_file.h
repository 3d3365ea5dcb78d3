// A second copy of the namespaces, beside the durable index. If the index is lost, an object's
// header still has its namespace number, and this file says which namespace that is. The file is
// written whenever a namespace is created. The functions block; any thread may call them.
#pragma once
#include <string>
#include <vector>

#include "base/status.h"
#include "storage/index/metadata_store.h"

namespace terrace {

inline constexpr const char* kNamespaceFile = "NAMESPACES";
/// docs/reference/formats.md specifies the encoding. A checksum covers all of it.
std::string encode_namespaces(const std::vector<NamespaceRow>& rows);
/// kDataLoss: truncated, too long, or the checksum differs.
StatusOr<std::vector<NamespaceRow>> decode_namespaces(std::string_view bytes);
Status write_namespaces(const std::string& directory, const std::vector<NamespaceRow>& rows);
/// kNotFound: no namespace was ever created in this directory.
StatusOr<std::vector<NamespaceRow>> read_namespaces(const std::string& directory);
}  // namespace terrace
