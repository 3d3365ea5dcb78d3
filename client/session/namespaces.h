// The namespaces that a client opened: the layout of their chunks, and each node's id of them. That
// id may change when a node restarts with other data.
#pragma once
#include <cstdint>
#include <map>
#include <memory>
#include <mutex>
#include <string>
#include <vector>

#include "base/chunk_key.h"
#include "base/geometry.h"
#include "base/identity.h"
#include "base/status.h"
#include "client/coded/chunk_codec.h"

namespace terrace {

/// How the logical bytes of a namespace's full chunks are divided into sections and layers.
struct ObjectShape {
  std::vector<SectionSpec> sections;     // empty: raw objects, whose sections are not known here
  std::vector<uint64_t> section_starts;  // one more than sections; the last is the total
  std::vector<uint16_t> section_layer;   // position of the section's layer in the need order
  /// By position in the need order: the position whose sections hold the layer's bytes. It differs
  /// for an alias, which shares another layer's bytes. A raw object is one layer.
  std::vector<uint16_t> layer_source;

  bool raw() const { return sections.empty(); }
  uint64_t bytes() const { return section_starts.empty() ? 0 : section_starts.back(); }
};
ObjectShape shape_of(const Geometry& geometry);

/// Immutable; threads share it.
struct NamespaceInfo {
  std::string name;
  std::string canonical;  // the fingerprint's bytes
  ChunkKey digest;        // of the fingerprint
  uint32_t tokens_per_chunk = 0;
  std::shared_ptr<const ObjectShape> shape;
  std::string objects = "chunks";  // for messages
  /// Of a chunk in the engine's pool. In a coded namespace `shape` is raw; else the two are equal.
  std::shared_ptr<const ObjectShape> chunk_shape;
  std::shared_ptr<const ChunkCodec> codec;  // null: the namespace is not coded
  uint32_t run_chunks = 1;                  // in a namespace of runs: the chunks of each

  /// As Client::raw_key().
  StatusOr<ChunkKey> raw_key(std::string_view tenant, std::string_view key) const;
};
NamespaceInfo info_of(const std::string& name, const Fingerprint& fingerprint);
/// As in Client::open_coded_namespace(). The fingerprint is valid.
StatusOr<NamespaceInfo> coded_info_of(const std::string& name, const Fingerprint& fingerprint,
                                      std::span<const CodedPlane> planes);
/// Fingerprint::engine_layout of the runs of the namespace with this digest.
inline std::string layout_of_runs(const ChunkKey& digest) {
  return "runs of " + digest.hex();
}
/// As in Client::open_runs(). Each section of a run has that section of its chunks, in their order.
StatusOr<NamespaceInfo> info_of_runs(const NamespaceInfo& single, uint32_t chunks);
/// The same namespace with the shape of its layer inputs, `token_bytes` for one token and layer; 0:
/// returns `chunks`. kInvalidArgument: a namespace of raw objects, or an object that would be too
/// large.
StatusOr<std::shared_ptr<const NamespaceInfo>> for_layer_inputs(
    std::shared_ptr<const NamespaceInfo> chunks, uint32_t token_bytes);

/// Thread-safe.
class OpenedNamespaces {
 public:
  /// Records that `node` opened the namespace with the id `remote_id`. Returns the engine's id: the
  /// same number, unless another namespace has it. The engine's id of a namespace is the same for
  /// all nodes and never changes.
  NamespaceId add(std::shared_ptr<const NamespaceInfo> info, uint32_t node, uint32_t remote_id);
  /// Records a namespace that no node has opened yet. Each node's next session opens it.
  NamespaceId add(std::shared_ptr<const NamespaceInfo> info);
  /// kInvalidArgument: this client did not open it.
  StatusOr<std::shared_ptr<const NamespaceInfo>> find(NamespaceId ns) const;
  /// The node's present id, or why there is none since the last reconnect.
  StatusOr<uint32_t> remote_id(NamespaceId ns, uint32_t node) const;
  void set_remote_id(NamespaceId ns, uint32_t node, StatusOr<uint32_t> remote_id);

  struct Listed {
    NamespaceId ns{};
    std::shared_ptr<const NamespaceInfo> info;
  };
  std::vector<Listed> all() const;
  /// Both are open.
  void set_runs(NamespaceId ns, NamespaceId runs);
  /// The namespace with the runs of `ns`. Its info is null if there is none.
  Listed runs_of(NamespaceId ns) const;

 private:
  struct Entry {
    std::shared_ptr<const NamespaceInfo> info;
    std::map<uint32_t, StatusOr<uint32_t>> remote_ids;  // by node
    Listed runs{};
  };
  /// The namespace's id, or a new one: `wished`, unless another namespace has it. Under mutex_.
  NamespaceId id_of(std::shared_ptr<const NamespaceInfo> info, uint32_t wished);
  mutable std::mutex mutex_;
  std::map<NamespaceId, Entry> entries_;  // guarded by mutex_
};
}  // namespace terrace
