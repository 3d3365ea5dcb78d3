// hnswlib in this process, as its users run it: a graph that holds the full vectors. It gets the
// store's dot product, because its own uses no more than the compiler's flags allow.
#pragma once
#include <cstddef>
#include <memory>
#include <span>
#include <string>

#include "tests/vectors/vector_data.h"

namespace terrace::vectors {

class LibraryAlone {
 public:
  /// Builds the graph, or reads it from `file` if that has the same rows. Writes a `file` that is
  /// missing, unless its name is empty.
  LibraryAlone(const Rows& rows, const std::string& file);
  ~LibraryAlone();
  /// hnswlib's ef.
  void set_width(size_t width);
  size_t nearest_row(std::span<const float> query) const;

 private:
  struct Graph;
  std::unique_ptr<Graph> graph_;
};
}  // namespace terrace::vectors
