// Goal: a client takes a list that is longer than gRPC's usual limit of 4 MiB. Method: a real node
// with many namespaces whose fingerprints are long.
#include <gtest/gtest.h>

#include "client/session/grpc_channel.h"
#include "proto/control.grpc.pb.h"
#include "tests/e2e/harness.h"

namespace terrace::e2e {
namespace {

TEST(LongListTest, namespaces_of_5_MiB) {
  NodeProcess node({"--dram-bytes", "64MiB", "--namespaces-per-tenant-max", "4096"});
  const auto client = Client::open(TestClient::config(node.endpoint()));
  ASSERT_TRUE(client.ok()) << client.status().to_string();
  Fingerprint model = TestClient::raw_fingerprint();
  for (std::string* text : {&model.model_revision, &model.weights_digest, &model.tokenizer_digest,
                            &model.engine_layout, &model.block_hash}) {
    text->assign(1000, 'x');
  }
  const size_t each = canonical_bytes(model).size();
  size_t count = 0;
  for (; count * each < 5u << 20; ++count) {
    const auto ns = (*client)->open_namespace("model " + std::to_string(count), model);
    ASSERT_TRUE(ns.ok()) << ns.status().to_string();
  }
  const auto channel = open_channel(node.endpoint(), {});
  ASSERT_TRUE(channel.ok());
  grpc::ClientContext context;
  proto::ListNamespacesReply reply;
  const grpc::Status listed = proto::Admin::NewStub(*channel)->ListNamespaces(&context, {}, &reply);
  ASSERT_TRUE(listed.ok()) << listed.error_message();
  EXPECT_EQ(static_cast<size_t>(reply.namespaces_size()), count);
}
}  // namespace
}  // namespace terrace::e2e
