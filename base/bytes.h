// Little-endian integers and length-prefixed strings, written to and read from byte strings. Every
// format of this project uses them. Values only.
#pragma once
#include <algorithm>
#include <bit>
#include <cstdint>
#include <cstring>
#include <string>
#include <string_view>
#include <utility>

namespace terrace {

// Integers are copied in native byte order. This makes replies with a thousand of them fast.
static_assert(std::endian::native == std::endian::little, "our formats are little-endian");

class ByteWriter {
 public:
  ByteWriter() = default;
  /// Continues behind these bytes.
  explicit ByteWriter(std::string bytes) : out_(std::move(bytes)), size_(out_.size()) {}
  void u8(uint8_t v) { put(v); }
  void u16(uint16_t v) { put(v); }
  void u32(uint32_t v) { put(v); }
  void u64(uint64_t v) { put(v); }
  void raw(std::string_view bytes) { raw(bytes.data(), bytes.size()); }
  [[gnu::always_inline]] void raw(const void* bytes, size_t count) {
    if (count > out_.size() - size_) grow(count);
    if (count > 0) std::memcpy(out_.data() + size_, bytes, count);
    size_ += count;
  }
  /// Makes room for so many bytes in all.
  void reserve(size_t bytes) { out_.resize(std::max(bytes, out_.size())); }
  /// u32 length, then the bytes.
  void text(std::string_view bytes) {
    u32(static_cast<uint32_t>(bytes.size()));
    raw(bytes);
  }
  size_t size() const { return size_; }
  std::string take() {
    out_.resize(std::exchange(size_, 0));
    return std::move(out_);
  }

 private:
  [[gnu::noinline]] void grow(size_t count) {
    out_.resize(std::max({size_ + count, 2 * out_.size(), out_.capacity()}));
  }
  template <class T>
  void put(T v) {
    raw(&v, sizeof(T));
  }
  std::string out_;  // has room behind the bytes, because append() is a call into the library
  size_t size_ = 0;
};

/// Reads what a ByteWriter wrote. Reads past the end return zero and make ok() false, so the caller
/// checks ok() once, after the last read.
class ByteReader {
 public:
  explicit ByteReader(std::string_view bytes) : bytes_(bytes) {}
  uint8_t u8() { return get<uint8_t>(); }
  uint16_t u16() { return get<uint16_t>(); }
  [[gnu::always_inline]] uint32_t u32() { return get<uint32_t>(); }
  [[gnu::always_inline]] uint64_t u64() { return get<uint64_t>(); }
  [[gnu::always_inline]] std::string_view raw(size_t count) {
    if (count > bytes_.size()) {
      ok_ = false;
      bytes_ = {};
      return {};
    }
    const std::string_view out(bytes_.data(), count);
    bytes_.remove_prefix(count);
    return out;
  }
  void raw(void* into, size_t count) {
    const std::string_view out = raw(count);
    if (out.size() == count && count > 0) std::memcpy(into, out.data(), count);
  }
  /// A length-prefixed string of at most `max` bytes.
  std::string_view text(size_t max) {
    const uint32_t length = u32();
    if (length > max) ok_ = false;
    return ok_ ? raw(length) : std::string_view();
  }
  size_t left() const { return bytes_.size(); }
  bool ok() const { return ok_; }

 private:
  template <class T>
  [[gnu::always_inline]] T get() {
    T v = 0;
    const std::string_view bytes = raw(sizeof(T));
    if (!bytes.empty()) std::memcpy(&v, bytes.data(), sizeof(T));
    return v;
  }
  std::string_view bytes_;
  bool ok_ = true;
};
}  // namespace terrace
