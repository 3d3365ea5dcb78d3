// The index of large scopes: hnswlib's graph (Malkov and Yashunin 2018) over the full vectors.
#pragma once
#include <cstdint>
#include <memory>

#include "server/index/store/vector_index.h"

namespace terrace::vectors {

std::shared_ptr<VectorIndex> make_graph_index(uint32_t dimensions);
}  // namespace terrace::vectors
