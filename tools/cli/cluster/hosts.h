// Reads the hosts of a cluster as people type them. Blocking; any thread.
#pragma once
#include <cstdint>
#include <string>
#include <vector>

#include "base/host_port.h"
#include "base/status.h"

namespace terrace {

inline constexpr uint16_t kUsualControllerPort = 7413;

bool is_ip_address(const std::string& host);
/// The words of lists that have commas, semicolons or white space between them.
std::vector<std::string> words_of_lists(const std::vector<std::string>& lists);
/// Accepts HOST, HOST:PORT and URLs without a path. The host is a DNS name in lower case, or an IP
/// address in its shortest form. kInvalidArgument.
StatusOr<HostPort> parse_host(const std::string& text, uint16_t default_port);
/// The same for each word of `lists`.
StatusOr<std::vector<HostPort>> parse_hosts(const std::vector<std::string>& lists,
                                            uint16_t default_port);
/// Reads a file with one host on each line. "#" begins a comment. kInvalidArgument names the line.
StatusOr<std::vector<HostPort>> read_hosts_file(const std::string& path);
/// For the result of read_text_file(), in which a CR alone may end a line.
std::string with_line_feeds(std::string text);
}  // namespace terrace
