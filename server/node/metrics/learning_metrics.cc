#include "server/node/metrics/learning_metrics.h"

#include <algorithm>
#include <limits>

namespace terrace {
namespace {

void add_window(const PromptObserver::Window& window, MetricSink* out) {
  const char* const help =
      "Share of the looked-up keys that clients could load: from this cache, or from a simulated "
      "cache with LRU order, twice the size or no limit.";
  const auto asked = static_cast<double>(window.asked.get());
  const auto found = static_cast<double>(window.found.get());
  const auto add = [&](const char* cache, double hits) {
    const double ratio =
        asked == 0 ? std::numeric_limits<double>::quiet_NaN() : std::min(1.0, hits / asked);
    out->add_gauge("terrace_server_window_hit_ratio", help, ratio,
                   {{"window", window.name}, {"cache", cache}});
  };
  add("this", found);
  add("lru", static_cast<double>(window.lru.get()));
  add("twice", found + static_cast<double>(window.gained_by_twice.get()));
  add("unlimited", static_cast<double>(window.unlimited.get()));
}
}  // namespace

void add_learning(const PromptObserver::Metrics& metrics, const StoreMetrics& store,
                  MetricSink* out) {
  out->counter("terrace_server_learned_requests_total",
               "Lookups that the eviction policy has learned from.", metrics.prompts);
  out->counter("terrace_server_learned_blocks_total",
               "Keys that the eviction policy has learned from.", metrics.blocks);
  out->add_counter("terrace_server_learning_seconds_total",
                   "CPU time that the eviction policy took to learn, and to open the puts that "
                   "waited for it.",
                   static_cast<double>(metrics.worked_ns.get()) * 1e-9, {});
  out->counter("terrace_server_learning_skipped_requests_total",
               "Lookups that the eviction policy skipped because the node was busy.",
               metrics.left_out);
  for (const PromptObserver::Window& window : metrics.windows) add_window(window, out);
  out->counter("terrace_storage_sampled_keys_total",
               "Keys of lookups that are in the sample for shadow caches.", store.sampled_blocks);
  const char* const hits =
      "Hits among the sampled keys: in this cache, and in LRU shadow caches of its size and of "
      "twice its size.";
  out->counter("terrace_storage_sampled_hits_total", hits, store.sampled_hits, {{"cache", "this"}});
  out->counter("terrace_storage_sampled_hits_total", hits, store.sampled_lru_hits,
               {{"cache", "lru"}});
  out->counter("terrace_storage_sampled_hits_total", hits, store.sampled_twice_hits,
               {{"cache", "lru_twice"}});
  out->gauge("terrace_storage_learned_order",
             "1 while objects leave the node in the learned order, because that leads over LRU.",
             store.learned_order);
  out->gauge("terrace_storage_lru_order",
             "1 while the node evicts in LRU order, because its learned policy had fewer hits.",
             store.lru_order);
  out->counter("terrace_storage_lru_order_begins_total",
               "Times that the node switched to LRU order.", store.lru_order_begins);
  out->counter(
      "terrace_storage_demotions_deferred_total",
      "New objects that wait in DRAM without a write, because their prompts seldom return.",
      store.demotions_deferred);
  out->counter("terrace_storage_demotions_skipped_total",
               "Objects that left DRAM without a write, to save the drives' wear.",
               store.demotions_skipped);
}
}  // namespace terrace
