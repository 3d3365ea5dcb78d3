// Certificates for tests, made with the command `openssl` in a directory of their own.
#pragma once
#include <gtest/gtest.h>

#include <cstdlib>
#include <filesystem>
#include <string>

#include "transport/tls/tls_credentials.h"

namespace terrace {

class TestCertificates {
 public:
  TestCertificates() {
    std::string pattern = (std::filesystem::temp_directory_path() / "terrace-tls-XXXXXX").string();
    TERRACE_CHECK(::mkdtemp(pattern.data()) != nullptr);
    directory_ = pattern;
    for (const char* name : {"ca", "other_ca"}) {
      run("req -x509 " + new_key(name) + " -out " + file(name) + " -subj /CN=" + name);
    }
  }
  ~TestCertificates() {
    std::error_code ignored;
    std::filesystem::remove_all(directory_, ignored);
  }

  std::string file(const std::string& name) const { return directory_ + "/" + name + ".pem"; }
  std::string key(const std::string& name) const { return directory_ + "/" + name + ".key"; }

  /// A certificate for localhost and 127.0.0.1 that `authority` signed, and its key. A peer needs
  /// one of the authority `accepts`; empty: none. With 0 `days` it expires within a second.
  TlsFiles make(const std::string& name, const std::string& accepts = "",
                const std::string& authority = "ca", int days = 30) const {
    const std::string request = directory_ + "/request", names = directory_ + "/names";
    run("req -new " + new_key(name) + " -out " + request + " -subj /CN=" + name);
    TERRACE_CHECK(
        std::system(("echo subjectAltName=DNS:localhost,IP:127.0.0.1 >" + names).c_str()) == 0);
    run("x509 -req -in " + request + " -CA " + file(authority) + " -CAkey " + key(authority) +
        " -extfile " + names + " -days " + std::to_string(days) + " -out " + file(name));
    return {file(name), key(name), accepts.empty() ? "" : file(accepts)};
  }
  /// Runs `openssl`, which must succeed.
  static void run(const std::string& arguments) {
    TERRACE_CHECK(std::system(("openssl " + arguments + " >/dev/null 2>&1").c_str()) == 0);
  }

 private:
  std::string new_key(const std::string& name) const {
    return "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout " + key(name);
  }
  std::string directory_;
};
}  // namespace terrace
