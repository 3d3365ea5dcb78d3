// The S3 server that tests/s3/s3-server started, with one prefix of its bucket for each test. The
// file TERRACE_S3_SERVER/endpoint has its address; without the file the tests are skipped. The
// environment variable of that name chooses another server's folder.
#pragma once
#include <cstdlib>
#include <fstream>
#include <optional>
#include <string>

#include "base/chunk_key.h"
#include "base/system/prng.h"
#include "storage/shared/s3/s3_medium.h"

namespace terrace {

struct S3Server {
  std::string host;  // http://127.0.0.1:PORT
  std::string bucket;
  S3Credentials credentials;
  std::string tls_port;     // the https port of the same server
  std::string certificate;  // the file with its certificate
};

inline std::optional<S3Server> s3_server() {
  const char* const other = std::getenv("TERRACE_S3_SERVER");
  const std::string folder = other != nullptr ? other : TERRACE_S3_SERVER;
  std::ifstream file(folder + "/endpoint");
  S3Server out;
  if (!(file >> out.host >> out.bucket >> out.credentials.access_key >>
        out.credentials.secret_key >> out.tls_port)) {
    return std::nullopt;
  }
  out.certificate = folder + "/certificate.pem";
  return out;
}

/// A prefix that no other test uses.
inline std::string s3_fresh_prefix() {
  std::array<std::byte, 32> random{};
  secure_random(random);
  return "test/" + ChunkKey{random}.hex().substr(0, 20);
}

/// `host`: the address of a proxy; empty: the server's.
inline S3Options s3_options(const S3Server& server, const std::string& prefix,
                            const std::string& host = "") {
  S3Options options;
  options.config.url = (host.empty() ? server.host : host) + "/" + server.bucket + "/" + prefix;
  options.config.environment = server.credentials;
  options.timeout = seconds(20);
  options.single_put_max = uint64_t{6} << 20;
  options.part_bytes = uint64_t{5} << 20;  // the protocol's minimum
  return options;
}
}  // namespace terrace
