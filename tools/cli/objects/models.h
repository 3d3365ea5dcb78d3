// Groups the namespaces of a tenant by the checkpoint whose KV they hold. Pure functions.
#pragma once
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/status.h"
#include "proto/control.pb.h"

namespace terrace {

struct StoredModel {
  std::vector<std::string> names;  // as its users call it; at least one
  std::string checkpoint;          // the digest of its weights, else its revision; may be empty
  std::vector<std::string> namespaces;
  uint64_t objects = 0;
  uint64_t bytes = 0;
  uint64_t pinned_bytes = 0;
  std::optional<uint64_t> idle_ms;  // nullopt: no node has seen a use since its start

  /// As tables show it.
  std::string short_checkpoint() const;
  std::string full_name() const {
    return checkpoint.empty() ? names[0] : names[0] + "@" + short_checkpoint();
  }
};

/// The most recently used model comes first.
std::vector<StoredModel> models_of(
    std::span<const proto::ListNamespacesReply::Namespace> namespaces);
/// `wanted`: a name, a checkpoint as tables show it or longer, or NAME@CHECKPOINT. kNotFound: no
/// model fits. kInvalidArgument: several do; the message lists them.
StatusOr<StoredModel> find_model(std::span<const StoredModel> models, const std::string& wanted);
}  // namespace terrace
