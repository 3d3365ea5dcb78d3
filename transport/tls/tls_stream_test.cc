// Goal: bytes arrive unchanged, and each fault of a certificate is refused with a message that
// names it. Method: two streams over a pair of sockets; certificates from the command `openssl`.
#include "transport/tls/tls_stream.h"

#include <gtest/gtest.h>
#include <poll.h>
#include <sys/socket.h>

#include <array>
#include <cstdlib>
#include <fstream>

#include "base/system/handle.h"
#include "base/system/prng.h"
#include "base/system/text_file.h"
#include "tests/certificates.h"

namespace terrace {
namespace {

using Side = TlsCredentials::Side;

class TlsStreamTest : public ::testing::Test {
 protected:
  static void SetUpTestSuite() { made = new TestCertificates; }
  static void TearDownTestSuite() { delete made; }
  void SetUp() override {
    int fds[2];
    ASSERT_EQ(::socketpair(AF_UNIX, SOCK_STREAM, 0, fds), 0);
    for (size_t i = 0; i < 2; ++i) sockets_[i].reset(fds[i]);
  }

  std::unique_ptr<TlsStream> open(size_t i, const TlsFiles& files, const std::string& peer_name) {
    auto credentials = TlsCredentials::load(files, peer_name.empty() ? Side::node : Side::client);
    EXPECT_TRUE(credentials.ok()) << credentials.status().to_string();
    auto stream = TlsStream::open(sockets_[i].get(), *credentials, peer_name);
    EXPECT_TRUE(stream.ok()) << stream.status().to_string();
    return *std::move(stream);
  }
  void flush(size_t i, TlsStream* stream) {
    const std::span<const std::byte> bytes = stream->next_to_send();
    if (bytes.empty()) return;
    const ssize_t sent =
        ::send(sockets_[i].get(), bytes.data(), bytes.size(), MSG_DONTWAIT | MSG_NOSIGNAL);
    if (sent > 0) stream->sent(static_cast<size_t>(sent));
  }
  /// Returns the first error of either side.
  Status shake_hands(TlsStream* client, TlsStream* node) {
    for (int i = 0; i < 10 && !(client->established() && node->established()); ++i) {
      client->allow(1 << 20);
      node->allow(1 << 20);
      Status of_client = client->shake_hands();
      flush(0, client);
      if (!of_client.ok()) return of_client;
      Status of_node = node->shake_hands();
      flush(1, node);
      if (!of_node.ok()) return of_node;
    }
    return ok_status();
  }
  Status between(const TlsFiles& client_files, const TlsFiles& node_files,
                 const std::string& name = "localhost") {
    const auto client = open(0, client_files, name);
    const auto node = open(1, node_files, "");
    return shake_hands(client.get(), node.get());
  }
  static TlsFiles trusting(const char* authority) { return {"", "", made->file(authority)}; }

  static TestCertificates* made;
  std::array<Fd, 2> sockets_;
};
TestCertificates* TlsStreamTest::made = nullptr;

TEST_F(TlsStreamTest, bytes_arrive_unchanged) {
  const auto client = open(0, trusting("ca"), "127.0.0.1");
  const auto node = open(1, made->make("node"), "");
  ASSERT_TRUE(shake_hands(client.get(), node.get()).ok());
  Prng prng(7);
  for (int round = 0; round < 50; ++round) {
    std::vector<std::byte> sent(1 + prng.below(300'000)), received(sent.size());
    prng.fill(sent);
    std::vector<iovec> from, into;
    for (size_t at = 0; at < sent.size();) {
      const size_t bytes = std::min<size_t>(sent.size() - at, 1 + prng.below(40'000));
      from.push_back({sent.data() + at, bytes});
      at += bytes;
    }
    const std::vector<std::byte> wanted = sent;
    ASSERT_TRUE(client->write(from).ok());
    std::fill(sent.begin(), sent.end(), std::byte{0});  // the memory is free after write()
    size_t arrived = 0;
    while (arrived < received.size()) {
      flush(0, client.get());
      node->allow(1 + prng.below(100'000));
      const iovec rest{received.data() + arrived, received.size() - arrived};
      const StatusOr<size_t> bytes = node->read({&rest, 1});
      ASSERT_TRUE(bytes.ok()) << bytes.status().to_string();
      arrived += *bytes;
    }
    EXPECT_EQ(received, wanted);
  }
}

TEST_F(TlsStreamTest, a_node_that_another_authority_signed_is_refused) {
  const Status refused = between(trusting("other_ca"), made->make("node"));
  EXPECT_EQ(refused.code(), StatusCode::kUnauthenticated);
  EXPECT_NE(refused.message().find("issuer certificate"), std::string::npos) << refused.message();
}

TEST_F(TlsStreamTest, a_node_with_another_name_is_refused) {
  const Status refused = between(trusting("ca"), made->make("node"), "cache-1");
  EXPECT_EQ(refused.code(), StatusCode::kUnauthenticated);
  EXPECT_NE(refused.message().find("ostname mismatch"), std::string::npos) << refused.message();
}

TEST_F(TlsStreamTest, a_client_needs_a_certificate_if_the_node_asks_for_one) {
  const TlsFiles node = made->make("node", "ca");
  EXPECT_TRUE(between(made->make("client", "ca"), node).ok());
  SetUp();
  EXPECT_EQ(between(trusting("ca"), node).code(), StatusCode::kUnauthenticated);
  SetUp();
  EXPECT_EQ(between(made->make("stranger", "ca", "other_ca"), node).code(),
            StatusCode::kUnauthenticated);
}

TEST_F(TlsStreamTest, a_peer_without_tls_is_refused) {
  const auto node = open(1, made->make("node"), "");
  const std::string plain = "TRRC, which is no TLS record at all";
  ASSERT_GT(::send(sockets_[0].get(), plain.data(), plain.size(), 0), 0);
  node->allow(1000);
  EXPECT_EQ(node->shake_hands().code(), StatusCode::kUnauthenticated);
}

TEST_F(TlsStreamTest, files_that_cannot_be_used_are_named) {
  const TlsFiles good = made->make("node");
  const TlsFiles other = made->make("other");
  std::ofstream(made->file("damaged")) << "-----BEGIN CERTIFICATE-----\nAAAA\n";
  const auto why = [](const TlsFiles& files) {
    return TlsCredentials::load(files, Side::node).status().message();
  };
  const auto expect = [&](const TlsFiles& files, const std::string& file, const std::string& what) {
    EXPECT_NE(why(files).find(file + " " + what), std::string::npos) << why(files);
  };
  expect({"/none.pem", good.key, ""}, "/none.pem", "cannot be read");
  expect({made->file("damaged"), good.key, ""}, made->file("damaged"), "has no certificate");
  expect({good.certificate, other.key, ""}, other.key, "is not the key of the certificate in");
  expect({good.certificate, good.certificate, ""}, good.certificate, "has no private key");
  expect({good.certificate, good.key, good.key}, good.key, "has no certificate");
  const TlsFiles old = made->make("old", "", "ca", 0);
  ::poll(nullptr, 0, 1100);
  expect(old, made->file("old"), "has expired");
  expect({good.certificate, good.key, made->file("old")}, made->file("old"), "has only CAs that");
  const std::string whole = *read_text_file(good.certificate, 10'000);
  for (const size_t more : {size_t{12}, size_t{100}, whole.size() - 10}) {
    std::ofstream(made->file("half")) << whole << whole.substr(0, more);
    expect({made->file("half"), good.key, ""}, made->file("half"),
           more == 12 ? "is incomplete" : "is damaged");
  }
  EXPECT_TRUE(why(good).empty());
}

TEST_F(TlsStreamTest, pem_files_may_be_indented_and_in_utf16) {
  const TlsFiles files = made->make("node");
  for (const std::string& file : {files.certificate, files.key}) {
    const std::string text = "\n" + *read_text_file(file, 10'000);
    std::ofstream out(file);
    out << "\xff\xfe";
    for (const char c : text) {
      for (const char wide : c == '\n' ? std::string(" \r\n\r\n  ") : std::string(1, c))
        out << wide << '\0';
    }
  }
  EXPECT_TRUE(between(trusting("ca"), files).ok());
}

TEST_F(TlsStreamTest, a_trial_finds_what_every_client_would_refuse) {
  const auto trial = [](const TlsFiles& files) {
    const auto loaded = TlsCredentials::load(files, Side::node);
    return (loaded.ok() ? (*loaded)->try_handshake("F") : loaded.status()).message();
  };
  const auto self_signed = [](const std::string& arguments) {
    TestCertificates::run("req -x509 -nodes -subj /CN=a -out " + made->file("own") + " -keyout " +
                          made->key("own") + " -newkey " + arguments);
    return TlsFiles{made->file("own"), made->key("own"), ""};
  };
  const std::string curve = "ec -pkeyopt ec_paramgen_curve:";
  EXPECT_EQ(trial(made->make("node", "ca")), "");
  for (const std::string days : {"1", "0"}) {  // of the issuer
    const TlsFiles chain = made->make("chain");
    TestCertificates::run("x509 -in " + made->file("ca") + " -signkey " + made->key("ca") +
                          " -days " + days + " -out " + made->file("issuer"));
    if (days == "0") ::poll(nullptr, 0, 1100);
    std::ofstream(chain.certificate, std::ios::app)
        << *read_text_file(made->file("issuer"), 10'000);
    EXPECT_EQ(trial(chain),
              days == "1" ? "" : "TLS: F would be refused by clients: certificate has expired");
  }
  EXPECT_EQ(trial(self_signed("rsa:2048")), "");
  EXPECT_NE(trial({made->file("own"), made->key("node"), ""}).find("is not the key"),
            std::string::npos);
  EXPECT_EQ(trial(self_signed(curve + "secp256k1")),
            "TLS: F has a type of key that TLS 1.3 cannot use");
  EXPECT_TRUE(trial(self_signed(curve + "prime256v1 -addext extendedKeyUsage=clientAuth"))
                  .ends_with("certificate purpose"));
}

bool loads_credentials() {
  return TlsCredentials::load({}, Side::client).ok();
}

TEST(TlsDeathTest, openssl_still_works_while_the_process_exits) {
  GTEST_FLAG_SET(death_test_style, "threadsafe");  // a new process, which has not used OpenSSL
  const auto use_before_and_at_exit = [] {
    // Handlers run in reverse order, so this one would follow that of OpenSSL.
    ASSERT_EQ(std::atexit([] { std::_Exit(loads_credentials() ? 0 : 1); }), 0);
    ASSERT_TRUE(loads_credentials());
    std::exit(1);  // NOLINT(concurrency-mt-unsafe)
  };
  EXPECT_EXIT(use_before_and_at_exit(), ::testing::ExitedWithCode(0), "");
}
}  // namespace
}  // namespace terrace
