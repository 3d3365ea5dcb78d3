// Finds what keeps clients from getting what they should of this node, now or soon.
// `terrace cluster status` prints the texts, and the alerts read the gauges. Loop thread only.
#pragma once
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "base/loop/decaying_sum.h"
#include "cluster/links/link_faults.h"
#include "server/node/requests/session.h"
#include "server/service/server_credentials.h"

namespace terrace {

class NodeProblems {
 public:
  /// `context` outlives the object.
  explicit NodeProblems(const NodeContext* context) : context_(*context) {}

  /// Sets the node's HealthGauges, and returns the texts of NodeStatusReply.problems. Call it about
  /// once a second. The texts leave out what the faults in `explained` say.
  std::vector<std::string> update(std::span<const LinkFault> explained = {});
  /// Takes MetadataStore::log_repairs(). Each new repair is a problem for an hour.
  void note_index_repairs(uint64_t repairs);

 private:
  void add(Problem kind, std::string text);
  bool is_explained(Problem kind, std::span<const LinkFault> faults) const;
  void check_loads();
  void check_saves();
  void check_tiers();
  void check_access();
  void check_limits();
  void check_pins();
  void digest_settings();

  const NodeContext& context_;
  std::vector<std::pair<Problem, std::string>> found_;
  /// Objects that have left DRAM lately, and those of them that NVMe did not get in time.
  DecayingSum evicted_{seconds(15)}, unwritten_{seconds(15)};
  uint64_t evictions_ = 0, unwritten_evictions_ = 0;  // that the sums have
  uint64_t index_repairs_ = 0;
  Nanos index_repair_shown_until_{0};
  ServerCredentials::Tokens digested_tokens_;
};
}  // namespace terrace
