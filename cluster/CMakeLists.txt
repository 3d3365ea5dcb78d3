terrace_library(cluster
  SOURCES candidates.cc claim_rule.cc cluster_view.cc copy_prices.cc links/link_faults.cc
          links/link_health.cc links/link_watch.cc membership.cc
          placement.cc prompt_heat.cc prompt_index.cc prompt_search.cc
          quota/quota_follower.cc quota/quota_ledger.cc tenant_rules.cc
  DEPS terrace::base)
terrace_test(claim_rule_test DEPS terrace::cluster LABELS one_thread)
terrace_test(copy_prices_test DEPS terrace::cluster LABELS one_thread)
terrace_test(links/link_faults_test DEPS terrace::cluster LABELS one_thread)
terrace_test(links/link_watch_test DEPS terrace::cluster LABELS one_thread)
terrace_test(links/link_health_test DEPS terrace::cluster LABELS one_thread)
terrace_test(tenant_rules_test DEPS terrace::cluster LABELS one_thread)
terrace_test(membership_test DEPS terrace::cluster LABELS one_thread)
terrace_test(placement_test DEPS terrace::cluster LABELS one_thread)
terrace_test(prompt_heat_test DEPS terrace::cluster LABELS one_thread)
terrace_test(prompt_index_test DEPS terrace::cluster LABELS one_thread)
terrace_test(prompt_search_test DEPS terrace::cluster LABELS one_thread)
terrace_test(quota/quota_test OPTIMIZED DEPS terrace::cluster LABELS one_thread)
