// The scenarios of ordering_test.py, which compiles this file.
// Usage: scenarios mailbox|view [WEAKENED_OPERATION]
#include <array>
#include <functional>
#include <iostream>
#include <mutex>

#include "base/status.cc"
#include "base/system/handle.h"
#include "tests/ordering/model.h"

// The copies, which need the model.
#include "base/loop/mailbox.cc"
#include "base/system/view_counter.h"

namespace terrace {
namespace {

/// Carries plain memory to the reader. Relacy reports accesses to it that nothing orders.
struct Letter final : HandedTask {
  void write() { unread(RL_INFO) = true; }
  void run() override {
    RL_ASSERT(unread(RL_INFO));
    RL_ASSERT(earlier == nullptr || !earlier->unread(RL_INFO));
    unread(RL_INFO) = false;
  }
  rl::var<bool> unread;
  Letter* earlier = nullptr;
};

/// Two threads send tasks to one that sleeps as Loop::run_events() does. A lost wake-up is a
/// deadlock.
struct MailboxScenario : rl::test_suite<MailboxScenario, 3> {
  void thread(unsigned index) {
    if (index == 0) return receive();
    if (index == 1) {
      letters[1].earlier = &letters[0];
      hand(&letters[0]);
      hand(&letters[1]);
    } else {
      hand(&letters[2]);
      letters[3].write();
      RL_ASSERT(mailbox.post([this] { letters[3].run(); }).ok());
    }
  }
  void hand(Letter* letter) {
    letter->write();
    mailbox.hand(letter);
  }
  void receive() {
    for (size_t ran = 0; ran < letters.size(); ran += mailbox.run()) {
      if (!mailbox.begin_sleep()) continue;
      event.wait();
      mailbox.end_sleep();
      mailbox.clear_event();
    }
  }
  model::Event event;
  Mailbox mailbox{1};
  std::array<Letter, 4> letters;
};

/// A node revokes a view and reuses its bytes while a client reads them.
struct ViewScenario : rl::test_suite<ViewScenario, 2> {
  void thread(unsigned index) {
    if (index == 0) {
      set_view_counter(&counter, 2);
      reused.store(true, std::memory_order_relaxed);
    } else {
      const bool wrong_bytes = reused.load(std::memory_order_relaxed);
      const bool valid = read_view_counter(counter) == 1;
      RL_ASSERT(!(valid && wrong_bytes));
    }
  }
  model::Atomic<uint64_t> counter{1};
  model::Atomic<bool> reused{false};
};
}  // namespace
}  // namespace terrace

int main(int count, char** words) {
  if (count > 2) model::weakened = words[2];
  rl::test_params search;
  if (std::string_view(words[1]) == "view") {
    search.search_type = rl::sched_full;
    return rl::simulate<terrace::ViewScenario>(search) ? 0 : 1;
  }
  search.search_type = rl::sched_bound;
  search.context_bound = 2;  // preemptions
  return rl::simulate<terrace::MailboxScenario>(search) ? 0 : 1;
}
