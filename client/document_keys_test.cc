// Goal: a document has the same keys wherever it stands in a prompt, and other keys after any
// change of what its KV depends on. Method: pairs of names, and digests that must never change.
#include "client/documents.h"

#include <algorithm>
#include <numeric>
#include <random>
#include <set>

#include "client/testing/client_fixture.h"

namespace terrace {
namespace {

using DocumentsTest = ClientFixture;
using Tokens = std::vector<uint32_t>;

Fingerprint model_of_documents() {
  Fingerprint model;
  model.model_id = "two layers";
  model.geometry.tokens_per_chunk = 4;
  model.geometry.layers.assign(2, {2, 32, Dtype::bf16, Attention::mha});
  return model;
}

TEST(DocumentIdTest, everything_that_changes_the_kv_changes_the_name) {
  const Tokens system{1, 2}, one{3, 4}, two{5};
  const DocumentId root = document_root(system), first = document_behind(root, one);
  const std::vector<DocumentId> all = {root,
                                       first,
                                       document_behind(root, one, Quality::approximate),
                                       document_behind(root, two),
                                       document_behind(first, two),
                                       document_behind(root, Tokens{3, 4, 5}),
                                       document_behind(document_root({}), one),
                                       document_behind(document_root(system, "salt"), one),
                                       document_behind(document_root(Tokens{1}), Tokens{2, 3, 4})};
  std::set<ChunkKey> digests;
  for (const DocumentId& id : all) digests.insert(id.digest);
  EXPECT_EQ(digests.size(), all.size());
  EXPECT_EQ(document_behind(document_root(system), one), first);
  EXPECT_EQ(first.digest.hex(), "49813b8a6a8d481a21d76372d4685b076b8ddfaf4392bc8bc9ae19bd21fd9c86");
}

TEST(DocumentIdTest, what_follows_an_approximate_document_is_approximate) {
  const DocumentId moved = document_behind(document_root({}), Tokens{1}, Quality::approximate);
  EXPECT_EQ(document_behind(moved, Tokens{2}, Quality::exact).quality, Quality::approximate);
}

TEST_F(DocumentsTest, chunks_have_token_ids_and_keys_that_no_prefix_has) {
  const Fingerprint fingerprint = document_fingerprint(model_of_documents());
  ASSERT_TRUE(fingerprint.validate().ok());
  EXPECT_EQ(sections_of(fingerprint.geometry, 4).back().bytes, 4 * sizeof(kNoToken));
  const NamespaceId ns = *client_->open_namespace("documents", fingerprint);
  Tokens tokens(9);
  std::iota(tokens.begin(), tokens.end(), 0);
  const DocumentId id = document_behind(document_root({}), tokens);
  std::set<ChunkKey> keys;
  for (const auto& some : {document_keys(*client_, ns, id), document_keys(*client_, ns, id, 1),
                           client_->prefix_keys(ns, tokens)}) {
    keys.insert(some->begin(), some->end());
  }
  EXPECT_EQ(keys.size(), 3u + 3u + 2u);
  EXPECT_TRUE(document_keys(*client_, ns, document_root(tokens))->empty());
  EXPECT_EQ(document_keys(*client_, ns_, id).status().code(), StatusCode::kInvalidArgument);
}

Tokens random_text(size_t count) {
  std::mt19937 random(count);
  Tokens text(count);
  for (uint32_t& token : text) token = static_cast<uint32_t>(random() % 50000);
  return text;
}

TEST(AnchorTest, a_passage_has_its_anchors_in_every_text_that_contains_it) {
  constexpr uint32_t kPassageTokens = kAnchorTokens + kAnchorWindow - 1;
  const Tokens text = random_text(3000);
  const std::vector<uint32_t> all = anchor_positions(text);
  EXPECT_LT(all.size(), text.size() / 7);
  for (uint32_t first = 0; first + kPassageTokens <= text.size(); ++first) {
    const auto own = anchor_positions(std::span(text).subspan(first, kPassageTokens));
    ASSERT_EQ(own.size(), 1u);
    ASSERT_TRUE(std::binary_search(all.begin(), all.end(), first + own[0])) << first;
  }
  EXPECT_TRUE(anchor_positions(std::span(text).first(kPassageTokens - 1)).empty());
  EXPECT_TRUE(anchor_positions({}).empty());
}

TEST(AnchorTest, a_repetitive_text_has_few_anchors) {
  EXPECT_LE(anchor_positions(Tokens(1600, 7)).size(), 1600 / kAnchorWindow);
}

TEST(AnchorTest, the_positions_never_change) {
  EXPECT_EQ(anchor_positions(random_text(80)), (std::vector<uint32_t>{2, 6, 18, 33, 39, 53}));
}

TEST_F(DocumentsTest, an_anchor_has_other_keys_under_another_salt) {
  const Tokens text = random_text(kAnchorTokens + 1);
  const auto first = std::span(text).first<kAnchorTokens>();
  const auto last = std::span(text).last<kAnchorTokens>();
  const ChunkKey key = *anchor_key(*client_, ns_, document_root({}), first);
  EXPECT_NE(key, *anchor_key(*client_, ns_, document_root({}), last));
  EXPECT_NE(key, *anchor_key(*client_, ns_, document_root({}, "salt"), first));
}
}  // namespace
}  // namespace terrace
