// Goal: both forms of a fetch name the same objects, a node of an earlier release gets only the
// form that it knows, and a packed form that does not add up is refused. Method: round trips.
#include "proto/fetch_items.h"

#include <gtest/gtest.h>

#include "proto/data.pb.h"
#include "proto/message_kind.h"

namespace terrace {
namespace {

/// Object i has `fragments[i]` fragments.
std::vector<WantedObject> objects_with(const std::vector<uint64_t>& fragments) {
  std::vector<WantedObject> objects(fragments.size());
  for (size_t i = 0; i < objects.size(); ++i) {
    std::vector<Fragment> own;
    for (uint64_t f = 0; f < fragments[i]; ++f)
      own.push_back({f * 9, RegionId{1}, i * 99 + f * 9, 8});
    objects[i].key.digest[0] = static_cast<std::byte>(i + 1);
    objects[i].map = *FragmentMap::create(own);
  }
  return objects;
}

TEST(FetchItems, only_equal_objects_for_a_node_that_knows_it_are_packed) {
  for (const bool equal : {false, true}) {
    for (const bool may_pack : {false, true}) {
      const std::vector<WantedObject> objects = objects_with({2, equal ? 2u : 3u, 2});
      proto::FetchRequest request;
      add_fetch_items(objects, may_pack, &request);
      EXPECT_EQ(request.items_size(), equal && may_pack ? 0 : 3);
      const auto read = read_fetch_items(request);
      ASSERT_TRUE(read.ok() && read->size() == 3) << read.status().to_string();
      for (size_t i = 0; i < 3; ++i) {
        EXPECT_EQ((*read)[i].key, objects[i].key);
        EXPECT_EQ(pack_fragments((*read)[i].map.fragments()),
                  pack_fragments(objects[i].map.fragments()));
      }
    }
  }
}

TEST(FetchItems, a_packed_form_that_does_not_add_up_is_refused) {
  using Spoil = void (*)(proto::FetchRequest*);
  const Spoil spoils[] = {
      [](proto::FetchRequest* r) { r->clear_keys(); },
      [](proto::FetchRequest* r) { r->mutable_keys()->pop_back(); },
      [](proto::FetchRequest* r) { r->mutable_keys()->resize(32 * (kKeysPerRequestMax + 1)); },
      [](proto::FetchRequest* r) { r->mutable_fragments()->pop_back(); },
      [](proto::FetchRequest* r) { r->mutable_fragments()->append(2, 'x'); },
      [](proto::FetchRequest* r) { r->mutable_blocks()->append(8, 'x'); },
      [](proto::FetchRequest* r) { r->add_items()->set_key(std::string(32, 'k')); },
  };
  for (const Spoil& spoil : spoils) {
    proto::FetchRequest request;
    add_fetch_items(objects_with({2, 2}), true, &request);
    spoil(&request);
    EXPECT_EQ(read_fetch_items(request).status().code(), StatusCode::kInvalidArgument)
        << &spoil - spoils;
  }
}
}  // namespace
}  // namespace terrace
