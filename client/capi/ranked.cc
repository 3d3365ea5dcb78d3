// The calls of terrace_ranked.h.
#include "client/ranked.h"

#include <algorithm>
#include <utility>

#include "client/capi/handle.h"
#include "client/capi/terrace_ranked.h"

struct terrace_ranked_store {
  terrace::RankedStore store;
};
struct terrace_table {
  terrace::RankedTable table;
};

namespace terrace::capi {
namespace {
static_assert(sizeof(RowId) == 2 * sizeof(uint32_t));

/// Owns what the pointers of its base refer to.
class OwnedProfile : public terrace_profile {
 public:
  explicit OwnedProfile(Profile from) : terrace_profile{}, profile_(std::move(from)) {
    static_cast<terrace_profile&>(*this) = {profile_.heads, profile_.tokens,
                                            profile_.reports.size(), profile_.sum.data(),
                                            profile_.max.data()};
  }

 private:
  Profile profile_;
};

std::string_view name_at(const void* name, size_t bytes) {
  return {static_cast<const char*>(name), bytes};
}

StatusOr<RankedOptions> ranked_options_of(const terrace_ranked_options* given) {
  TERRACE_ASSIGN_OR_RETURN(const terrace_ranked_options from, read(given));
  RankedOptions options;
  if (from.deadline_ms > 0) options.deadline = std::chrono::milliseconds(from.deadline_ms);
  TERRACE_ASSIGN_OR_RETURN(options.durability, durability_of(from.durability));
  TERRACE_ASSIGN_OR_RETURN(options.retention, retention_of(from.retention));
  options.beside = name_at(from.beside, from.beside_bytes);
  return options;
}

/// Reports the status of `call`, which takes the options.
template <class Call>
int32_t with_options(const terrace_ranked_options* given, const Call& call) {
  const StatusOr<RankedOptions> options = ranked_options_of(given);
  return report(options.ok() ? call(*options) : options.status());
}

Status add_bytes(const StatusOr<TierBytes>& read, uint64_t* to) {
  for (size_t tier = 0; read.ok() && to != nullptr && tier < kTierCount; ++tier) {
    to[tier] += (*read)[tier];
  }
  return read.status();
}

std::span<std::byte> rows_at(const terrace_table* table, void* rows, size_t count) {
  return {static_cast<std::byte*>(rows), count * table->table.shape().row_bytes};
}
}  // namespace
}  // namespace terrace::capi

namespace capi = terrace::capi;
using terrace::RankedOptions;

int32_t terrace_ranked_open(terrace_client* client, const char* name,
                            const terrace_fingerprint* model, terrace_ranked_store** store) {
  *store = nullptr;
  const auto fingerprint = capi::fingerprint_of(model);
  if (!fingerprint.ok()) return capi::report(fingerprint.status());
  const auto made =
      terrace::RankedStore::open(client->client.get(), capi::text(name), *fingerprint);
  if (made.ok()) *store = new terrace_ranked_store{*made};
  return capi::report(made.status());
}

void terrace_ranked_free(terrace_ranked_store* store) {
  delete store;
}

int32_t terrace_ranked_put(const terrace_ranked_store* store, const void* name, size_t name_bytes,
                           const terrace_table_contents* contents,
                           const terrace_ranked_options* options) {
  return capi::with_options(options, [&](const RankedOptions& with) -> terrace::Status {
    TERRACE_ASSIGN_OR_RETURN(const terrace_table_contents from, capi::read(contents));
    terrace::TableContents to{std::bit_cast<terrace::TableShape>(from.shape)};
    if (from.rows != nullptr)
      to.rows = {static_cast<const std::byte*>(from.rows), to.shape.bytes()};
    if (from.scores != nullptr) to.scores = {from.scores, to.shape.rows()};
    if (from.band_ends != nullptr) {
      to.band_ends = {from.band_ends, size_t{from.bands} * to.shape.heads};
    }
    return store->store.put(capi::name_at(name, name_bytes), to, with);
  });
}

int32_t terrace_ranked_find(const terrace_ranked_store* store, const void* name, size_t name_bytes,
                            const terrace_ranked_options* options, terrace_table** table,
                            terrace_table_shape* shape, uint64_t* tier_bytes) {
  *table = nullptr;
  return capi::with_options(options, [&](const RankedOptions& with) -> terrace::Status {
    TERRACE_ASSIGN_OR_RETURN(const terrace::RankedTable found,
                             store->store.find(capi::name_at(name, name_bytes), with));
    *table = new terrace_table{found};
    *shape = std::bit_cast<terrace_table_shape>(found.shape());
    return capi::add_bytes(found.index_bytes(), tier_bytes);
  });
}

void terrace_table_free(terrace_table* table) {
  delete table;
}

void terrace_table_budget(const terrace_table* table, double share, uint32_t* budget) {
  std::ranges::copy(table->table.budget(share), budget);
}

int32_t terrace_table_fetch(const terrace_table* table, const uint32_t* budget, size_t count,
                            void* rows, uint32_t* tokens, const terrace_ranked_options* options,
                            uint64_t* tier_bytes) {
  return capi::with_options(options, [&](const RankedOptions& with) {
    return capi::add_bytes(
        table->table.fetch({budget, table->table.shape().heads}, capi::rows_at(table, rows, count),
                           {tokens, count}, with),
        tier_bytes);
  });
}

int32_t terrace_table_fetch_rows(const terrace_table* table, const uint32_t* ids, size_t count,
                                 void* rows, const terrace_ranked_options* options,
                                 uint64_t* tier_bytes) {
  return capi::with_options(options, [&](const RankedOptions& with) {
    return capi::add_bytes(
        table->table.fetch_rows({reinterpret_cast<const terrace::RowId*>(ids), count},
                                capi::rows_at(table, rows, count), with),
        tier_bytes);
  });
}

int32_t terrace_table_prefetch(const terrace_table* table, const terrace_ranked_options* options) {
  return capi::with_options(options,
                            [&](const RankedOptions& with) { return table->table.prefetch(with); });
}

int32_t terrace_table_erase(const terrace_table* table, const terrace_ranked_options* options) {
  return capi::with_options(options,
                            [&](const RankedOptions& with) { return table->table.erase(with); });
}

int32_t terrace_ranked_report(const terrace_ranked_store* store, const void* name,
                              size_t name_bytes, uint64_t id, const terrace_table_shape* shape,
                              const float* scores, const terrace_ranked_options* options) {
  return capi::with_options(options, [&](const RankedOptions& with) {
    return store->store.report(capi::name_at(name, name_bytes), id, shape->heads,
                               {scores, size_t{shape->heads} * shape->tokens}, with);
  });
}

int32_t terrace_ranked_profile(const terrace_ranked_store* store, const void* name,
                               size_t name_bytes, const terrace_ranked_options* options,
                               terrace_profile** profile) {
  *profile = nullptr;
  return capi::with_options(options, [&](const RankedOptions& with) -> terrace::Status {
    TERRACE_ASSIGN_OR_RETURN(terrace::Profile found,
                             store->store.profile(capi::name_at(name, name_bytes), with));
    *profile = new capi::OwnedProfile(std::move(found));
    return terrace::ok_status();
  });
}

void terrace_profile_free(terrace_profile* profile) {
  delete static_cast<capi::OwnedProfile*>(profile);
}

int32_t terrace_page_bounds(const terrace_table_shape* shape, int32_t dtype, const void* keys,
                            uint32_t page_tokens, void* bounds, size_t bounds_bytes) {
  const auto of = std::bit_cast<terrace::TableShape>(*shape);
  return capi::report(
      terrace::page_bounds(of, static_cast<terrace::Dtype>(std::clamp(dtype, 0, 255)),
                           {static_cast<const std::byte*>(keys), of.bytes()}, page_tokens,
                           {static_cast<std::byte*>(bounds), bounds_bytes}));
}
