// The weights of a model directory: `model.safetensors`, or the shards that
// `model.safetensors.index.json` names.
//
// Files are mapped and must not shrink while they are open. They may be malicious, so the header is
// checked first: every offset must be inside the file, and every length must match the tensor's
// shape. Reading is thread-safe.
#pragma once
#include <cstddef>
#include <cstdint>
#include <map>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "tools/evaluation/reference_engine/ops.h"

namespace terrace {

enum class TensorType : uint8_t { f32, f16, bf16, other };  // other: read() refuses it

struct TensorInfo {
  TensorType type = TensorType::other;
  std::vector<uint64_t> shape;
  uint64_t begin = 0;  // bytes, from the start of the file
  uint64_t end = 0;
};

/// Parses and checks the header. `file` is the whole file. kInvalidArgument: the message names the
/// tensor and the error.
StatusOr<std::map<std::string, TensorInfo>> parse_safetensors(std::string_view file);

/// Converts `halves`, the little-endian bytes of 16-bit floats, to float32. `out` must have one
/// element for each.
void widen_f16(std::string_view halves, std::span<float> out);
void widen_bf16(std::string_view halves, std::span<float> out);

/// A file mapped for reading. Move-only.
class MappedFile {
 public:
  /// kNotFound: there is no such file. kInvalidArgument: it is empty or not a regular file. Other
  /// errors are those of the system.
  static StatusOr<MappedFile> open(const std::string& path);
  MappedFile(MappedFile&& other) noexcept;
  MappedFile& operator=(MappedFile&& other) noexcept;
  ~MappedFile();
  std::string_view bytes() const { return {static_cast<const char*>(address_), size_}; }

 private:
  MappedFile(void* address, size_t size) : address_(address), size_(size) {}
  void* address_ = nullptr;
  size_t size_ = 0;
};

class Checkpoint {
 public:
  /// kNotFound: the directory has neither file. kInvalidArgument: a file is damaged.
  static StatusOr<Checkpoint> open(const std::string& directory);
  bool has(const std::string& name) const { return tensors_.contains(name); }
  /// kNotFound: there is no such tensor. kInvalidArgument: its shape differs; the message has both
  /// shapes. kUnimplemented: its elements are not F32, F16 or BF16.
  StatusOr<FloatArray> read(const std::string& name, std::span<const uint64_t> shape) const;
  /// The SHA-256 of the file in hexadecimal; for several files, the SHA-256 of their hexadecimal
  /// digests in the order of the file names. Reads every byte.
  std::string digest() const;

 private:
  struct Place {
    size_t file = 0;
    TensorInfo info;
  };
  Status add_file(const std::string& path);

  std::vector<MappedFile> files_;
  std::map<std::string, Place> tensors_;
};
}  // namespace terrace
