#include "tests/vectors/library_alone.h"

#include <hnswlib/hnswlib.h>

#include <cstdio>
#include <cstring>
#include <filesystem>

namespace terrace::vectors {

struct LibraryAlone::Graph final : hnswlib::SpaceInterface<float> {
  size_t get_data_size() override { return dimensions * sizeof(float); }
  hnswlib::DISTFUNC<float> get_dist_func() override {
    return [](const void* a, const void* b, const void* size) {
      return -dot(static_cast<const float*>(a), static_cast<const float*>(b),
                  *static_cast<const size_t*>(size));
    };
  }
  void* get_dist_func_param() override { return &dimensions; }

  bool holds(const Rows& rows) const {
    const auto last = static_cast<hnswlib::tableint>(rows.size() - 1);
    return index->cur_element_count == rows.size() &&
           index->label_offset_ - index->offsetData_ == rows[last].size_bytes() &&
           std::memcmp(index->getDataByInternalId(last), rows[last].data(),
                       rows[last].size_bytes()) == 0;
  }

  size_t dimensions = 0;
  std::unique_ptr<hnswlib::HierarchicalNSW<float>> index;
};

LibraryAlone::LibraryAlone(const Rows& rows, const std::string& file)
    : graph_(std::make_unique<Graph>()) {
  using Index = hnswlib::HierarchicalNSW<float>;
  graph_->dimensions = rows.dimensions;
  const bool exists = !file.empty() && std::filesystem::exists(file);
  if (exists) {
    graph_->index = std::make_unique<Index>(graph_.get(), 1);  // gives every member a value
    graph_->index->loadIndex(file, graph_.get());
    if (graph_->holds(rows)) return;
    std::fprintf(stderr, "%s has other vectors, and stays as it is\n", file.c_str());
  }
  graph_->index = std::make_unique<Index>(graph_.get(), rows.size(), 16, 100);
  for (size_t row = 0; row < rows.size(); ++row) {
    if (row % 100'000 == 0) std::fprintf(stderr, "hnswlib has %zu of %zu\n", row, rows.size());
    graph_->index->addPoint(rows[row].data(), row);
  }
  if (!file.empty() && !exists) graph_->index->saveIndex(file);
}

LibraryAlone::~LibraryAlone() = default;

void LibraryAlone::set_width(size_t width) {
  graph_->index->setEf(width);
}

size_t LibraryAlone::nearest_row(std::span<const float> query) const {
  return graph_->index->searchKnn(query.data(), 1).top().second;
}
}  // namespace terrace::vectors
