// Measures the program terrace-index through the SDK against its targets: recall, latency beside
// hnswlib alone and a bare round trip, memory, and the time from a kill to the first answer.
// Exit codes: 0, all targets hold; 1, one is missed; 2, wrong usage or a failed call.
#include <sys/prctl.h>

#include <algorithm>
#include <csignal>
#include <cstdio>
#include <fstream>
#include <functional>
#include <optional>
#include <thread>

#include "base/version.h"
#include "tests/e2e/index/index_rig.h"
#include "tests/vectors/library_alone.h"
#include "tools/cli/options.h"
#include "tools/evaluation/latencies.h"
#include "tools/evaluation/temporary_directory.h"

namespace terrace::vectors {
namespace {
constexpr double kRecallMin = 0.95;
constexpr size_t kRowsAtOnce = 1000;
constexpr int kRounds = 5;

struct BenchOptions {
  uint64_t vectors = 1'000'000;
  uint32_t dimensions = 384;
  uint32_t queries = 1000;
  Shape shape = Shape::embeddings;
  std::string file;
  std::string library_file;
  std::string directory = "/var/tmp";
  bool without_library = false;
  bool json = false;
};

double now_s() {
  return std::chrono::duration<double>(SystemClock().now()).count();
}

void require(const Status& status) {
  if (!status.ok()) throw std::runtime_error(status.to_string());
}

/// The queries are rows at even distances, and are not stored.
VectorData read_vectors(const BenchOptions& options) {
  std::ifstream in(options.file, std::ios::binary);
  Rows all = {options.dimensions, {}};
  std::vector<float> row(options.dimensions);
  const auto row_bytes = static_cast<std::streamsize>(row.size() * sizeof(float));
  while (in.read(reinterpret_cast<char*>(row.data()), row_bytes)) all.append(row);
  if (in.gcount() != 0 || all.size() < size_t{2} * options.queries) {
    throw std::runtime_error(options.file + " needs whole rows of --dimensions float32 values, " +
                             "and twice as many as --queries");
  }
  VectorData data = {{options.dimensions, {}}, {options.dimensions, {}}};
  const size_t stride = all.size() / options.queries;
  for (size_t i = 0; i < all.size(); ++i) (i % stride ? data.stored : data.queries).append(all[i]);
  return data;
}

class Bench {
 public:
  Bench(const BenchOptions& options, std::string directory)
      : options_(options),
        directory_(std::move(directory)),
        data_(options.file.empty() ? make_vectors(options.shape, options.vectors,
                                                  options.dimensions, options.queries)
                                   : read_vectors(options)),
        truth_(true_similarities(data_)) {}

  bool run() {
    start();
    const size_t half = data_.stored.size() / 2;
    const double began = now_s();
    load(0, half);
    std::thread cut_short([&] { (void)add(half, std::min(kRowsAtOnce, half)); });
    std::this_thread::sleep_for(milliseconds(5));
    service_->kill();
    cut_short.join();
    report("ready_after_kill_in_load_s", restart(half), 10);
    load(half, data_.stored.size());
    report("load_s", now_s() - began);
    settle();
    measure_searches();
    const auto bytes = static_cast<double>(data_.stored.values.size() * sizeof(float));
    report("memory_per_vector_bytes", peak_bytes() / bytes, 1.5);
    report("disk_per_vector_bytes", service_->metric("terrace_vectors_disk_bytes") / bytes);
    report("ready_after_kill_s", restart(data_.stored.size()), 10);
    report("ready_after_kill_cpu_s", cpu_s());
    Latencies times;
    report("recall_after_kill", pass([&](size_t query) { return served("all", query); }, &times),
           kRecallMin, true);
    report("p99_after_kill_ms", ms(times, 990));
    if (options_.json) std::printf("%s\"holds\": %s}\n", json_.c_str(), holds_ ? "true" : "false");
    return holds_;
  }

 private:
  using Search = std::function<size_t(size_t query)>;

  static double ms(const Latencies& times, double per_mille) {
    return std::chrono::duration<double, std::milli>(times.percentile(per_mille)).count();
  }

  void report(const std::string& name, double value, double target = 0, bool at_least = false) {
    const bool holds = target == 0 || (at_least ? value >= target : value <= target);
    holds_ = holds_ && holds;
    json_ += "\"" + name + "\": " + std::to_string(value) + ", ";
    FILE* out = options_.json ? stderr : stdout;
    std::fprintf(out, "%-28s %9.3f", name.c_str(), value);
    if (target != 0) {
      std::fprintf(out, "  at %s %g%s", at_least ? "least" : "most", target,
                   holds ? "" : "  MISSED");
    }
    std::fprintf(out, "\n");
    std::fflush(out);
  }

  void start() {
    service_.reset();
    service_.emplace(std::vector<std::string>{"--data-directory", directory_ + "/index",
                                              "--memory-bytes", "1TiB"},
                     [] { ::prctl(PR_SET_PDEATHSIG, SIGKILL); });
    index_ = e2e::index_at(*service_);
  }

  /// Seconds from the kill to the first answer. All that was acknowledged must be there.
  double restart(size_t acknowledged) {
    const double began = now_s();
    start();
    served("all", 0);
    const double took = now_s() - began;
    if (service_->metric("terrace_vectors_entries") < static_cast<double>(acknowledged)) {
      throw std::runtime_error("the service has lost entries in a kill");
    }
    return took;
  }

  Status add(size_t first, size_t count) {
    const std::string key(32, 'k');
    std::vector<VectorEntry> entries;
    for (size_t row = first; row < first + count; ++row) {
      entries.push_back({.id = row, .vector = data_.stored[row], .key = key});
    }
    return index_->add("all", entries, e2e::kIndexPatience);
  }

  void load(size_t first, size_t end) {
    for (size_t row = first; row < end; row += kRowsAtOnce) {
      if (row % 100'000 < kRowsAtOnce) std::fprintf(stderr, "the service has %zu vectors\n", row);
      require(add(row, std::min(kRowsAtOnce, end - row)));
    }
  }

  /// Of the service. Other work on the machine disturbs it less than the time that passes.
  double cpu_s() const {
    clockid_t clock = 0;
    TERRACE_CHECK(::clock_getcpuclockid(service_->pid(), &clock) == 0);
    timespec time{};
    ::clock_gettime(clock, &time);
    return static_cast<double>(time.tv_sec) + static_cast<double>(time.tv_nsec) / 1e9;
  }

  /// Waits until the service has used no CPU time for a second: its index is then built.
  void settle() {
    const double began = now_s();
    for (double used = -1; cpu_s() - used >= 0.01; std::this_thread::sleep_for(seconds(1))) {
      used = cpu_s();
    }
    report("idle_after_load_s", now_s() - began - 1);
  }

  double peak_bytes() const {
    std::ifstream status("/proc/" + std::to_string(service_->pid()) + "/status");
    std::string word;
    while (status >> word && word != "VmHWM:") continue;
    double kib = 0;
    if (!(status >> kib)) throw std::runtime_error("the service's memory is not in /proc");
    return kib * 1024;
  }

  size_t served(const char* scope, size_t query) {
    const auto found = index_->search(scope, data_.queries[query], 1, e2e::kIndexPatience);
    require(found.status());
    return found->empty() ? data_.stored.size() : found->front().id;
  }

  /// Asks each query once, and returns the recall.
  double pass(const Search& search, Latencies* times) const {
    double found = 0;
    const SystemClock clock;
    for (size_t query = 0; query < truth_.size(); ++query) {
      const Nanos began = clock.now();
      const size_t row = search(query);
      times->record(clock.now() - began);
      found += is_nearest(data_, query, row, truth_[query]) ? 1 : 0;
    }
    return found / static_cast<double>(truth_.size());
  }

  /// Gives the library the least width at which it has the recall that the service must have.
  void tune(LibraryAlone* library, const Search& search) {
    for (size_t width = 16;; width += width / 2) {
      library->set_width(width);
      Latencies unused;
      const double recall = pass(search, &unused);
      if (recall < kRecallMin && width < 1000) continue;
      report("library_ef", static_cast<double>(width));
      report("library_recall", recall);
      return;
    }
  }

  void measure_searches() {
    std::optional<LibraryAlone> library;
    const Search alone = [&](size_t query) { return library->nearest_row(data_.queries[query]); };
    if (!options_.without_library) {
      tune(&library.emplace(data_.stored, options_.library_file), alone);
    }
    Latencies service_times;
    Latencies trip_times;
    Latencies library_times;
    double recall = 0;
    double cpu = 0;
    for (int round = 0; round < kRounds; ++round) {
      cpu -= cpu_s();
      recall = pass([&](size_t query) { return served("all", query); }, &service_times);
      cpu += cpu_s();
      pass([&](size_t query) { return served("no such scope", query); }, &trip_times);
      if (library) pass(alone, &library_times);
    }
    report("recall", recall, kRecallMin, true);
    report("mean_cpu_ms", 1000 * cpu / static_cast<double>(service_times.count()));
    for (const int percent : {50, 99}) {
      const std::string name = "p" + std::to_string(percent);
      const double service = ms(service_times, percent * 10);
      const double trip = ms(trip_times, percent * 10);
      report(name + "_ms", service, percent == 99 ? 2 : 0);
      report(name + "_round_trip_ms", trip);
      if (!library) continue;
      report(name + "_library_ms", ms(library_times, percent * 10));
      report(name + "_per_library_and_trip", service / (ms(library_times, percent * 10) + trip),
             1.3);
    }
  }

  const BenchOptions options_;
  const std::string directory_;
  const VectorData data_;
  const std::vector<float> truth_;
  std::optional<e2e::IndexProcess> service_;
  std::unique_ptr<IndexClient> index_;
  std::string json_ = "{";
  bool holds_ = true;
};

void add_options(const Command& program, BenchOptions* options) {
  program.add_option("--vectors", &options->vectors, "How many to store")
      .range<uint64_t>(1000, 100'000'000)
      .show_default();
  program.add_option("--dimensions", &options->dimensions, "Values of a vector")
      .range<uint32_t>(2, kIndexDimensionsMax)
      .show_default();
  program.add_option("--queries", &options->queries, "How many to ask in each round")
      .range<uint32_t>(100, 1'000'000)
      .show_default();
  program.add_choice("--shape", &options->shape,
                     {{"embeddings", Shape::embeddings},
                      {"clusters", Shape::clusters},
                      {"offset", Shape::offset},
                      {"latent", Shape::latent},
                      {"uniform", Shape::uniform}},
                     "Of the generated vectors");
  program.add_option("--file", &options->file, "Use these rows of float32 values instead");
  program.add_option("--library-file", &options->library_file,
                     "Keep hnswlib's graph here for the next run: it takes longest to build");
  program.add_flag("--without-library", &options->without_library, "Do not compare with hnswlib");
  program.add_option("--directory", &options->directory, "For the service's files").show_default();
  program.add_flag("--json", &options->json, "Print the figures as one JSON object");
  program.footer(
      "Examples:\n  index_bench\n  index_bench --vectors 400000 --shape clusters\n"
      "  index_bench --file embeddings.f32 --dimensions 768 --without-library");
}
}  // namespace
}  // namespace terrace::vectors

int main(int argc, char** argv) {
  using terrace::CommandLine;
  terrace::vectors::BenchOptions options;
  const CommandLine line("Measures terrace-index against its targets", terrace::kVersion);
  terrace::vectors::add_options(line.program(), &options);
  const CommandLine::Outcome outcome = line.parse(argc, argv);
  if (outcome == CommandLine::Outcome::answered) return 0;
  if (outcome == CommandLine::Outcome::wrong) return 2;
  try {
    const auto directory = terrace::TemporaryDirectory::create("index", options.directory);
    terrace::vectors::require(directory.status());
    std::fprintf(stderr, "finding the true neighbors\n");
    return terrace::vectors::Bench(options, directory->path()).run() ? 0 : 1;
  } catch (const std::exception& failure) {
    std::fprintf(stderr, "index_bench: %s\n", failure.what());
    return 2;
  }
}
