// Goal: a controller leads only while its key is certain to exist, and becomes the leader soon
// after another one ended. Method: the steps of one or two controllers against a key and leases as
// etcd has them.
#include "server/controller/stores/election.h"

#include <gtest/gtest.h>

#include <map>

namespace terrace {
namespace {

constexpr Nanos kLease = seconds(10);

/// The key and the leases.
struct FakeEtcd {
  int64_t revision = 1;
  int64_t next_lease = 1;
  std::map<int64_t, Nanos> leases;  // ends
  int64_t key_lease = 0;            // 0: no key
  int64_t key_created = 0;
  void expire(Nanos now) {
    std::erase_if(leases, [&](const auto& lease) { return lease.second <= now; });
    if (!leases.contains(key_lease)) key_lease = 0;
  }
};

/// Takes the next step, as EtcdStore does.
void take_step(Election* election, FakeEtcd* etcd, Nanos now) {
  etcd->expire(now);
  switch (election->next(now)) {
    case Election::Step::ask:
      return etcd->key_lease == 0 ? election->key_is_free() : election->key_exists();
    case Election::Step::lease:
      etcd->leases[etcd->next_lease] = now + kLease;
      return election->has_lease(etcd->next_lease++, now);
    case Election::Step::stand:
      if (etcd->key_lease != 0) return election->key_exists();
      etcd->key_lease = election->lease_id();
      etcd->key_created = ++etcd->revision;
      return election->won(etcd->key_created);
    case Election::Step::keep: {
      const auto lease = etcd->leases.find(election->lease_id());
      if (lease == etcd->leases.end()) return election->lease_expired();
      lease->second = now + kLease;
      return election->has_lease(election->lease_id(), now);
    }
  }
}

TEST(Election, the_first_leads_after_three_steps_and_keeps_its_lease) {
  Election election(kLease);
  FakeEtcd etcd;
  Nanos now = seconds(100);
  for (int step = 0; step < 3; ++step) {
    EXPECT_EQ(election.term(now), 0u);
    EXPECT_EQ(election.pause(), Nanos(0));
    take_step(&election, &etcd, now);
  }
  const uint64_t term = election.term(now);
  EXPECT_NE(term, 0u);
  for (int step = 0; step < 100; ++step) {
    EXPECT_LT(election.pause(), kLease / 2);
    now += election.pause();
    take_step(&election, &etcd, now);
    EXPECT_EQ(election.term(now), term);
  }
}

TEST(Election, never_do_two_lead_and_one_takes_over_after_the_lease) {
  Election first(kLease);
  Election second(kLease);
  FakeEtcd etcd;
  Nanos now = seconds(100);
  for (int step = 0; step < 3; ++step) take_step(&first, &etcd, now);
  const Nanos dead_at = now + seconds(60);
  Nanos next_first = now + first.pause();
  Nanos next_second = now;
  uint64_t term = first.term(now);
  for (; second.term(now) == 0; now += milliseconds(100)) {
    ASSERT_LT(now, dead_at + kLease + seconds(3));
    if (now >= next_first && now < dead_at) {
      take_step(&first, &etcd, now);
      next_first = now + first.pause();
    }
    if (now >= next_second) {
      take_step(&second, &etcd, now);
      next_second = now + second.pause();
    }
    EXPECT_FALSE(first.term(now) != 0 && second.term(now) != 0);
  }
  EXPECT_GT(second.term(now), term);
  EXPECT_GT(now, dead_at + kLease / 2);
}

TEST(Election, without_answers_the_term_ends_before_etcd_removes_the_key) {
  Election election(kLease);
  FakeEtcd etcd;
  Nanos now = seconds(100);
  for (int step = 0; step < 3; ++step) take_step(&election, &etcd, now);
  const uint64_t term = election.term(now);
  election.failed();
  EXPECT_GT(election.pause(), Nanos(0));
  EXPECT_EQ(election.term(now + kLease - Nanos(1)), term);
  EXPECT_EQ(election.term(now + kLease), 0u);
  now += 2 * kLease;  // etcd answers again, and the key is gone
  for (int step = 0; step < 4; ++step) take_step(&election, &etcd, now);
  EXPECT_GT(election.term(now), term);
}

TEST(Election, a_leader_can_ask_every_server_before_its_lease_ends) {
  for (const Nanos lease : {seconds(2), seconds(10), seconds(600)}) {
    Election election(lease);
    election.has_lease(1, Nanos(0));
    election.won(1);
    for (const int servers : {1, 3, 5, 7}) {
      const Nanos timeout = Election::call_timeout(lease, static_cast<size_t>(servers));
      EXPECT_LE(election.pause() + servers * timeout, lease) << servers;
      EXPECT_GE(timeout, std::min<Nanos>(lease / 11, seconds(5))) << servers;
    }
  }
}
}  // namespace
}  // namespace terrace
