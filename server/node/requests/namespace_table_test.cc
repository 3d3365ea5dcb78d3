// Goal: the namespaces of one tenant share a domain, and those of two tenants never do. No tenant
// can use up the limit of the node. Raw objects count as many tokens as their namespace says. A
// namespace of chunks takes chunks and their layer inputs only.
// Method: a table without an index, in which several tenants open namespaces.
#include "server/node/requests/namespace_table.h"

#include <gtest/gtest.h>

#include <cstdlib>
#include <filesystem>
#include <string>

namespace terrace {
namespace {

TEST(NamespaceTableTest, a_tenant_is_a_sharing_domain) {
  NamespaceTable table(nullptr, "", 16);
  Fingerprint raw;
  raw.model_id = "model";
  const auto domain_of = [&](const std::string& tenant, const std::string& name) {
    bool created = false;
    const auto ns = table.open(tenant, name, raw, &created);
    EXPECT_TRUE(ns.ok()) << ns.status().to_string();
    return ns.ok() ? (*ns)->domain : kNoDomain;
  };
  const DomainId chat = domain_of("chat", "a");
  const DomainId batch = domain_of("batch", "a");
  EXPECT_NE(chat, kNoDomain);
  EXPECT_NE(batch, kNoDomain);
  EXPECT_NE(chat, batch);
  EXPECT_EQ(domain_of("chat", "b"), chat);
  EXPECT_EQ(domain_of("batch", "a"), batch) << "opened again";
  EXPECT_LT(static_cast<uint32_t>(domain_of("third", "a")), kOwnDomainBit);
  ASSERT_EQ(table.all().size(), 4u);
  for (const auto& ns : table.all()) {
    EXPECT_EQ(ns->domain == chat, ns->tenant == "chat") << ns->tenant << "/" << ns->name;
  }
}

TEST(NamespaceTableTest, the_limit_of_a_tenant_does_not_affect_others) {
  NamespaceTable table(nullptr, "", 3);
  Fingerprint raw;
  raw.model_id = "model";
  bool created = false;
  for (int run = 0; run < 3; ++run) {
    EXPECT_EQ(table.tenants_without_room(), 0u);
    ASSERT_TRUE(table.open("batch", "run" + std::to_string(run), raw, &created).ok());
  }
  const Status refused = table.open("batch", "run3", raw, &created).status();
  EXPECT_EQ(refused.code(), StatusCode::kResourceExhausted);
  for (const char* const part : {"\"batch\"", "namespaces-per-tenant-max = 3", "again"}) {
    EXPECT_NE(refused.message().find(part), std::string::npos) << refused.to_string();
  }
  EXPECT_TRUE(table.open("batch", "run1", raw, &created).ok()) << "what it has stays open to it";
  EXPECT_TRUE(table.open("chat", "a", raw, &created).ok());
  EXPECT_EQ(table.all().size(), 4u);
  EXPECT_EQ(table.tenants_without_room(), 1u);
}

TEST(NamespaceTableTest, objects_are_chunks_or_their_layer_inputs) {
  NamespaceTable table(nullptr, "", 16);
  Fingerprint model;
  model.model_id = "model";
  model.geometry.tokens_per_chunk = 32;
  model.geometry.layers.assign(3, {4, 16, Dtype::bf16, Attention::mha, 0, -1, 0});
  model.geometry.need_order = {2, 0, 1};
  bool created = false;
  const auto ns = table.open("chat", "a", model, &created);
  ASSERT_TRUE(ns.ok());
  const std::vector<SectionSpec> chunk = sections_of(model.geometry, 32);
  const std::vector<SectionSpec> inputs = layer_input_sections(chunk, 32 * 100);
  EXPECT_TRUE((*ns)->check_sections(chunk).ok());
  EXPECT_TRUE((*ns)->check_sections(inputs).ok());
  std::vector<std::vector<SectionSpec>> wrong(5, inputs);
  wrong[0].pop_back();
  wrong[1][1].bytes += 32;
  wrong[2][1].layer = 1;
  wrong[3][0].kind = SectionKind::k_plane;
  wrong[4] = layer_input_sections(chunk, 32 * 100 + 1);
  for (const std::vector<SectionSpec>& each : wrong) {
    const Status refused = (*ns)->check_sections(each);
    EXPECT_EQ(refused.code(), StatusCode::kInvalidArgument);
    for (const uint64_t bytes : {total_bytes(chunk), total_bytes(each)}) {
      EXPECT_NE(refused.message().find(std::to_string(bytes)), std::string::npos)
          << refused.to_string();
    }
  }
}

TEST(NamespaceTableTest, raw_objects_can_have_tokens) {
  NamespaceTable table(nullptr, "", 16);
  Fingerprint raw;
  raw.model_id = "model";
  bool created = false;
  const auto files = table.open("chat", "files", raw, &created);
  ASSERT_TRUE(files.ok());
  EXPECT_EQ((*files)->asked.tokens, 0);
  raw.geometry.tokens_per_chunk = 256;
  raw.groups = 2;
  const auto pages = table.open("chat", "pages", raw, &created);
  ASSERT_TRUE(pages.ok());
  EXPECT_EQ((*pages)->asked.tokens, 128) << "of each rank's object";
}

TEST(NamespaceTableTest, a_dropped_id_never_returns_even_if_the_index_is_lost) {
  std::string folder = ::testing::TempDir() + "namespaces-XXXXXX";
  ASSERT_NE(mkdtemp(folder.data()), nullptr);
  const ManualClock clock;
  const std::unique_ptr<Loop> loop = *Loop::create({.ring_entries = 64}, &clock);
  Fingerprint raw;
  raw.model_id = "model";
  bool created = false;
  uint32_t highest = 0;
  for (const char* const index : {"/first", "/first", "/second"}) {
    MetadataStore::Options options;
    options.path = folder + index;
    const std::unique_ptr<MetadataStore> metadata = *MetadataStore::open(options, loop.get());
    NamespaceTable table(metadata.get(), folder, 16);
    ASSERT_TRUE(table.recover().ok());
    EXPECT_EQ(table.size(), highest == 0 ? 0U : 2U);
    const auto held = table.open("chat", "held", raw, &created);
    ASSERT_TRUE(table.open("chat", "opened again", raw, &created).ok());
    const auto id = static_cast<uint32_t>((*table.open("chat", "retired", raw, &created))->id);
    EXPECT_GT(id, highest);
    highest = id;
    const std::vector<NamespaceTable::Use> uses = table.uses();
    ASSERT_TRUE(table.open("chat", "opened again", raw, &created).ok());
    const auto dropped = table.drop(uses);
    ASSERT_EQ(dropped->size(), 1U);
    EXPECT_EQ(dropped->front()->name, "retired");
  }
  std::filesystem::remove_all(folder);
}
}  // namespace
}  // namespace terrace
