// Goal: after a purge that was confirmed, no member serves what it selected, and all else stays.
// Method: the real logs, rules and membership in simulated processes, under readers, copies, a
// shared tier, concurrent commands, crashes and partitions. The processes follow the protocol of
// docs/design/placement.md. Each canary breaks one of its steps. TERRACE_SEED runs one seed alone.
#include <gtest/gtest.h>

#include <cstdlib>
#include <list>
#include <set>

#include "base/purge/purge_rules.h"
#include "cluster/membership.h"
#include "tests/long_run.h"
#include "tests/sim/sim_network.h"

namespace terrace::testing {
namespace {

enum class PurgeCanary : uint8_t {
  none,
  fresh_stamps,
  skips_holders,
  admits_all,
  forgets,
  erases_all,
  no_proposal,
  high_unordered_number
};

class PurgeWorld {
 public:
  PurgeWorld(uint64_t seed, PurgeCanary canary)
      : canary_(canary), random_(seed), net_(kProcesses, seed) {}

  /// Returns the first violation; empty: none.
  std::string run() {
    start_controller();
    for (size_t n = 0; n < kNodes; ++n) start_node(n);
    net_.every(kClient, milliseconds(20), [this] { use(); });
    for (int step = 0; step < 150 && violation_.empty(); ++step) {
      if (random_.below(3) == 0) begin_command();
      if (random_.below(2) == 0) fault();
      net_.run_for(milliseconds(random_.below(3000)));
    }
    return violation_;
  }
  std::map<std::string, uint64_t> seen;

 private:
  static constexpr size_t kNodes = 4, kController = kNodes, kClient = kNodes + 1;
  static constexpr size_t kProcesses = kNodes + 2;
  struct Object {
    std::string ns, session;
    Nanos born{0};
    uint64_t mark = 0;  // on a node its generation, elsewhere its stamp
    PurgeTags tags() const { return {.tenant = "t", .ns = ns, .session = session}; }
  };
  struct Node {
    std::vector<Object> objects;
    std::vector<Object> erased;  // a crash may bring these back
    uint64_t generation = 0;
    PurgeRules rules;
    std::optional<std::string> file;
    PurgeLog saved;
    bool informed = false;
    uint64_t exact_from = 0;  // it may erase too much of what it got before it was informed
    uint64_t carried_out = 0;
  };
  struct Command {
    Purge purge;
    Nanos begun{0};
    std::optional<Nanos> confirmed{};
    PurgeLog earlier{};
    std::set<size_t> nodes{}, answered{};
    bool has_holders = false;
    bool numbered = false;
    bool proposes = false;   // all nodes have answered, and the controller has not yet
    bool unordered = false;  // the command has given the controller up
    uint64_t round = 0;      // replies of earlier rounds do not count
  };

  static bool selects(const Purge& purge, const Object& object) {
    return (purge.ns.empty() || purge.ns == object.ns) &&
           (purge.session.empty() || purge.session == object.session);
  }
  bool is_member(size_t n) const {
    const ClusterMember* const member = record_.view.find(std::to_string(n));
    return member != nullptr && member->state != NodeState::gone;
  }

  void start_controller() {
    members_.emplace(MembershipOptions{.gone_after = seconds(6), .forget_after = seconds(6)},
                     record_, net_.now());
    net_.every(kController, milliseconds(100), [this] {
      if (auto next = members_->tick(net_.now())) members_->publish(record_ = *next);
    });
  }

  void start_node(size_t n) {
    Node& node = nodes_[n];
    node.rules = node.file ? *PurgeRules::decode(*node.file, node.generation) : PurgeRules();
    node.saved = node.rules.log();
    node.informed = node.file.has_value();
    if (net_[kController].runs && net_[kController].side == net_[n].side && !net_[n].slow) {
      node.rules.learn(stored_, node.generation);
      node.informed = true;
    }
    erase(n);
    save(n);
    net_.every(n, milliseconds(1000), [this, n] { beat(n); });
    net_.every(n, milliseconds(170), [this, n] { erase(n); });
    net_.every(n, milliseconds(230), [this, n] { save(n); });
  }

  void save(size_t n) {
    Node& node = nodes_[n];
    node.saved = node.rules.log();
    if (n > 0 && canary_ != PurgeCanary::forgets && node.saved != PurgeLog()) {
      node.file = node.rules.encode();  // node 0 has no disk
    }
  }

  void erase(size_t n) {
    Node& node = nodes_[n];
    if (node.rules.erasing()) {
      std::erase_if(node.objects, [&](const Object& object) {
        const uint64_t generation = canary_ == PurgeCanary::erases_all ? 1 : object.mark;
        if (node.rules.index()->erases(object.tags(), generation) == nullptr) return false;
        if (object.mark > node.exact_from) check_erasure(object);
        node.erased.push_back(object);
        return true;
      });
      node.rules.advance(node.rules.in_stage(PurgeStage::erasing));
      std::erase_if(shared_, [&](const Object& copy) {
        return node.rules.index()->forbids(copy.tags(), copy.mark);
      });
    }
    node.carried_out = node.rules.log().digest();
  }

  void beat(size_t n) {
    NodeHeartbeat beat;
    beat.member = {std::to_string(n), "host" + std::to_string(n) + ":1", 1, "", ""};
    beat.boot_id = net_[n].boot;
    net_.send(n, kController, [this, n, beat, digest = nodes_[n].carried_out]() mutable {
      const bool differ = digest != stored_.digest();
      beat.lacks_purges = differ && canary_ != PurgeCanary::admits_all;
      (void)members_->heartbeat(beat, net_.now());
      if (beat.boot_id != net_[n].boot) return;
      net_.send(kController, n, [this, n, differ] {
        if (differ) return sync(n, nullptr);
        nodes_[n].informed = true;
      });
    });
  }

  void sync(size_t n, const std::function<void(const std::vector<ClusterMember>&)>& then) {
    net_.send(n, kController, [this, n, then, log = nodes_[n].rules.log()] {
      stored_.merge(log);
      net_.send(kController, n, [this, n, then, all = stored_, holders = members_->holders()] {
        nodes_[n].rules.learn(all, nodes_[n].generation);
        if (then) then(holders);
      });
    });
  }

  void store(size_t n, Object object) {
    Node& node = nodes_[n];
    object.mark = ++node.generation;
    if (!node.informed) node.exact_from = node.generation;
    node.objects.push_back(std::move(object));
    if (node.objects.size() > 60) node.objects.erase(node.objects.begin() + 20);  // some grow old
  }

  void take_copy(size_t n, const Object& copy) {
    if (!nodes_[n].informed || !is_member(n)) return;
    const bool refused = canary_ != PurgeCanary::fresh_stamps &&
                         nodes_[n].rules.index()->forbids(copy.tags(), copy.mark);
    ++seen[refused ? "refused copy" : "copy"];
    if (!refused) store(n, copy);
  }

  /// One request. Clients use the members; every node that runs may publish.
  void use() {
    const size_t n = random_.below(kNodes), to = random_.below(kNodes);
    Node& node = nodes_[n];
    if (!net_[n].runs) return;
    const uint64_t kind = random_.below(8);
    if (is_member(n)) check_served(n);
    if (kind < 3 && is_member(n)) {
      return store(n, {"n" + std::to_string(random_.below(2)),
                       "s" + std::to_string(random_.below(4)), net_.now()});
    }
    if (kind == 3 && !shared_.empty()) return take_copy(n, shared_[random_.below(shared_.size())]);
    if (node.objects.empty()) return;
    Object copy = node.objects[random_.below(node.objects.size())];
    copy.mark = node.rules.stamp("t");
    if (kind == 4) {
      if (shared_.size() < 100 && !node.rules.index()->forbids(copy.tags(), copy.mark))
        shared_.push_back(copy);
    } else if (is_member(n)) {
      net_.after(kClient, milliseconds(random_.below(3000)), [this, to, copy] {
        net_.send(kClient, to, [this, to, copy] { take_copy(to, copy); });
      });
    }
  }

  void check_served(size_t n) {
    for (const Command& command : commands_) {
      if (!command.confirmed) continue;
      for (const Object& object : nodes_[n].objects) {
        if (object.born >= command.begun || !selects(command.purge, object)) continue;
        violation_ = "node " + std::to_string(n) + " serves a purged object";
      }
    }
  }

  void check_erasure(const Object& object) {
    ++seen["erased"];
    for (const Command& command : commands_) {
      if (selects(command.purge, object) && object.born <= command.confirmed.value_or(Nanos::max()))
        return;
    }
    violation_ = "an object was erased that no purge has selected";
  }

  void begin_command() {
    Command& command = commands_.emplace_back(Command{{.tenant = "t"}, net_.now()});
    if (random_.below(2) == 0) command.purge.ns = "n" + std::to_string(random_.below(2));
    if (random_.below(6) != 0) command.purge.session = "s" + std::to_string(random_.below(4));
    for (size_t n = 0; n < kNodes; ++n) {
      if (is_member(n)) command.nodes.insert(n);
    }
    net_[kClient].side = 0;
    // The operator works on one node's host. That node may have been removed, and be cut off.
    if (const size_t n = random_.below(3 * kNodes); n < kNodes) {
      command.nodes = {n};
      net_[kClient].side = net_[n].side;
    }
    if (!command.nodes.empty()) poll(&command);
  }

  void poll(Command* command) {
    if (net_.now() - command->begun > seconds(15)) return void(++seen["unconfirmed"]);
    if (command->answered == command->nodes && !command->numbered) {
      choose_number(command);
    } else if (command->answered == command->nodes && command->has_holders && !command->unordered) {
      command->confirmed = net_.now();
      return void(++seen["confirmed"]);
    }
    for (const size_t n : command->nodes) {
      if (command->proposes) break;
      net_.send(kClient, n, [this, n, command, asked = *command] { answer(n, asked, command); });
    }
    net_.after(kClient, milliseconds(200), [this, command] { poll(command); });
  }

  void choose_number(Command* command) {
    const uint64_t highest = command->earlier.newest("t");
    const uint64_t next = next_purge_number(highest, net_.now() / seconds(1));
    command->unordered |= command->proposes && net_.now() - command->begun > seconds(3);
    if (canary_ == PurgeCanary::no_proposal) {
      command->purge.number = next;
      return begin_round(command, true);
    }
    if (command->unordered) {
      ++seen["unordered"];
      const bool is_high = canary_ == PurgeCanary::high_unordered_number;
      command->purge.number = is_high ? next : unordered_purge_number(highest);
      return begin_round(command, true);
    }
    if (!std::exchange(command->proposes, true)) {
      ++command->round;
      command->purge.number = next;
    }
    const auto relay = static_cast<ptrdiff_t>(random_.below(command->nodes.size()));
    propose(*std::next(command->nodes.begin(), relay), command);
  }

  /// Node `n` passes the call on. The command waits only for the calls with its present number.
  void propose(size_t n, Command* command) {
    const auto is_awaited = [command, round = command->round, number = command->purge.number] {
      return command->round == round && command->purge.number == number;
    };
    const auto reply = [this, n, is_awaited](const SimNetwork::Action& action) {
      net_.send(kController, n, [=, this] {
        net_.send(n, kClient, [=] {
          if (is_awaited()) action();
        });
      });
    };
    const auto decide = [this, command, reply, purge = command->purge,
                         after = command->earlier.newest("t")] {
      const uint64_t highest = stored_.newest("t");
      if (highest < after) return;
      if (purge.number <= highest) {
        ++seen["refused proposal"];
        return reply([=] { command->purge.number = next_purge_number(highest, 0); });
      }
      stored_.merge(PurgeLog(purge));
      reply([command, later = stored_.after({{"t", after}})] {
        command->earlier.merge(later);
        begin_round(command, true);
      });
    };
    net_.send(kClient, n, [=, this] { net_.send(n, kController, decide); });
  }

  static void begin_round(Command* command, bool numbered) {
    ++command->round;
    command->proposes = false;
    command->numbered = numbered;
    command->answered.clear();
    command->has_holders = false;
  }

  void answer(size_t n, const Command& asked, Command* command) {
    const auto reply = [this, n, command, round = asked.round](const SimNetwork::Action& action) {
      net_.send(n, kClient, [=] {
        if (command->round == round && !command->confirmed) action();
      });
    };
    Node& node = nodes_[n];
    if (!asked.numbered) {
      return reply([n, command, log = node.rules.log()] {
        command->earlier.merge(log);
        command->answered.insert(n);
      });
    }
    PurgeLog news = asked.earlier;
    news.merge(PurgeLog(asked.purge));
    node.rules.learn(news, node.generation);
    const PurgeProgress* const its = node.rules.progress(asked.purge);
    if (its == nullptr || its->overtaken) {
      ++seen["overtaken"];
      return reply([command] { begin_round(command, false); });
    }
    if (its->stage != PurgeStage::erasing && node.saved.purges().contains(asked.purge)) {
      node.rules.advance(node.rules.in_stage(PurgeStage::shared_tier));
      reply([n, command] { command->answered.insert(n); });
    }
    if (asked.has_holders) return;
    sync(n, [this, reply, command](const std::vector<ClusterMember>& holders) {
      reply([this, command, holders] {
        command->has_holders = true;
        if (canary_ == PurgeCanary::skips_holders) return;
        for (const ClusterMember& member : holders) command->nodes.insert(std::stoul(member.name));
      });
    });
  }

  void restart(size_t p) {
    ++net_[p].boot;
    net_[p].runs = true;
    if (p == kController) return start_controller();
    Node& node = nodes_[p];
    node.objects.insert(node.objects.end(), node.erased.begin(), node.erased.end());
    node.erased.clear();
    if (p == 0) node = {};
    start_node(p);
  }

  void fault() {
    const size_t p = random_.below(kNodes + 1);
    const uint64_t kind = random_.below(10);
    if (kind == 0) {
      net_[p].runs = false;
      ++seen["crash"];
    } else if (kind == 1) {
      net_[p].side = 1;
      ++seen["partition"];
    } else if (kind == 2) {
      net_[p].slow = true;
    } else if (kind == 3) {
      restart(p);
    } else if (kind < 6) {
      for (size_t n = 0; n < kNodes && net_[kController].runs; ++n) {
        if (net_[n].runs && net_[n].side == 0) continue;
        if (members_->set_state(std::to_string(n), NodeState::gone, net_.now()).ok())
          ++seen["removed"];
        if (auto next = members_->tick(net_.now())) members_->publish(record_ = *next);
      }
    } else {
      net_[kClient].side = 0;
      for (size_t each = 0; each <= kController; ++each) {
        if (!net_[each].runs || (each < kNodes && !is_member(each))) restart(each);
        net_[each].side = 0;
        net_[each].slow = false;
      }
    }
  }

  const PurgeCanary canary_;
  Prng random_;
  SimNetwork net_;
  std::array<Node, kNodes> nodes_;
  std::vector<Object> shared_;
  std::optional<Membership> members_;
  MembershipRecord record_;
  PurgeLog stored_;  // by the controller
  std::list<Command> commands_;
  std::string violation_;
};

TEST(PurgeFaults, the_invariants_hold) {
  const char* const one = std::getenv("TERRACE_SEED");
  const uint64_t first = one == nullptr ? 0 : std::strtoull(one, nullptr, 10);
  const uint64_t seeds = one != nullptr ? 1 : is_long_run() ? 2000 : 20;
  std::map<std::string, uint64_t> seen;
  for (uint64_t seed = first; seed < first + seeds; ++seed) {
    PurgeWorld world(seed, PurgeCanary::none);
    EXPECT_EQ(world.run(), "") << "to repeat it, set TERRACE_SEED=" << seed;
    for (const auto& [what, count] : world.seen) seen[what] += count;
  }
  if (one != nullptr) return;
  for (const char* what :
       {"confirmed", "unconfirmed", "overtaken", "erased", "copy", "refused copy", "crash",
        "partition", "removed", "unordered", "refused proposal"}) {
    EXPECT_GT(seen[what], 0u) << what;
    RecordProperty(what, std::to_string(seen[what]));
  }
}

TEST(PurgeFaults, each_canary_fails) {
  for (const PurgeCanary canary :
       {PurgeCanary::fresh_stamps, PurgeCanary::skips_holders, PurgeCanary::admits_all,
        PurgeCanary::forgets, PurgeCanary::erases_all, PurgeCanary::no_proposal,
        PurgeCanary::high_unordered_number}) {
    uint64_t seed = 0;
    while (seed < 300 && PurgeWorld(seed, canary).run().empty()) ++seed;
    EXPECT_LT(seed, 300u) << "canary " << static_cast<int>(canary);
  }
}
}  // namespace
}  // namespace terrace::testing
