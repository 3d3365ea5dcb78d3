// `terrace demo`: an engine answers questions about documents, first cold (without stored KV), then
// warm (with KV from a node). Meanwhile the demo kills the node during a load, and flips a bit on
// its disk.
#include <algorithm>
#include <memory>

#include "base/text/printable.h"
#include "tools/cli/connection.h"
#include "tools/evaluation/demo/answers.h"
#include "tools/evaluation/demo/demo.h"
#include "tools/evaluation/demo/documents.h"
#include "tools/evaluation/demo/engine_rig.h"
#include "tools/evaluation/demo/slow_link.h"
#include "tools/evaluation/prefill/prefill_rig.h"

namespace terrace {
namespace {

constexpr milliseconds kServingBound{2'000};
constexpr uint32_t kLongPromptTokens = 1'000;
constexpr int kKillsMax = 5;      // attempts to kill the node before a load ends
constexpr int kSlowLinksMax = 3;  // attempts, because other programs may delay any answer

class EngineDemo final : public Demo {
 public:
  using Demo::Demo;

 private:
  struct Question {
    const Document* document = nullptr;
    std::string text;
    std::vector<uint32_t> prompt;
    std::vector<float> logits;  // of the first cold answer; all others must be equal
    Nanos cold{0};
  };

  Status read_documents() {
    folder_ = options_.docs;
    if (folder_.empty()) {
      TERRACE_ASSIGN_OR_RETURN(folder_, default_documents_directory());
    }
    DocumentLimits limits;
    limits.documents_max = options_.documents;
    limits.bytes_min = EngineRig::kChunkTokens;
    limits.bytes_max = options_.document_tokens;
    std::vector<std::string> skipped;
    TERRACE_ASSIGN_OR_RETURN(documents_, load_documents(folder_, limits, &skipped));
    for (const std::string& why : skipped) say("skipped " + printable(why) + "\n");
    return ok_status();
  }

  /// Stores the KV of every document durably in the node, as a platform would do offline.
  Status precompute() {
    const Nanos began = clock_.now();
    uint32_t tokens = 0;
    SaveReport all;
    for (const Document& document : documents_) {
      const std::vector<uint32_t> prefix = rig_.engine().tokenizer().encode(prefix_of(document));
      tokens += static_cast<uint32_t>(prefix.size());
      AnswerOptions options;
      options.store = &rig_.store();
      options.load = false;
      options.save = true;
      TERRACE_ASSIGN_OR_RETURN(const Answer answer, rig_.engine().answer(prefix, options));
      all.chunks += answer.save.chunks;
      all.failed += answer.save.failed;
      all.bytes += answer.save.bytes;
      all.status.update(answer.save.status);
      for (const std::string& text : demo_questions()) {
        questions_.push_back(
            {&document, text, rig_.engine().tokenizer().encode(prompt_of(document, text)), {}, {}});
      }
    }
    const std::string stored = human_count(all.chunks) + " chunks, " + human_bytes(all.bytes) +
                               " of KV for " + human_count(tokens) + " tokens in " +
                               human_duration(clock_.now() - began);
    facts_["stored"] = stored;
    check("stored", all.failed == 0 && all.status.ok() && all.chunks > 0,
          stored + ", durable on nvme" + (all.status.ok() ? "" : "; " + all.status.to_string()));
    return ok_status();
  }

  StatusOr<Answer> ask(const Question& question, PrefixStore* store, bool save = false) {
    AnswerOptions options;
    options.store = store;
    options.save = save;
    return rig_.engine().answer(question.prompt, options);
  }

  /// Asks with KV from the node. Returns the median time of the rounds, and whether the logits of
  /// all rounds were identical to the cold ones.
  StatusOr<Asked> ask_warm(const Question& question) {
    Asked asked;
    asked.document = question.document->name;
    asked.question = question.text;
    asked.cold = question.cold;
    asked.bit_identical = true;
    std::vector<Nanos> times;
    for (uint32_t round = 0; round < options_.rounds; ++round) {
      TERRACE_ASSIGN_OR_RETURN(const Answer answer, ask(question, &rig_.store()));
      times.push_back(answer.time_to_first_token);
      asked.bit_identical &= same_bits(answer.logits, question.logits);
      asked.prompt_tokens = answer.prompt_tokens;
      asked.bytes = answer.load.bytes;
      for (size_t t = 0; t < kTierCount && answer.load.bytes > 0; ++t) {
        asked.hit_tokens[t] = static_cast<uint32_t>(answer.hit_tokens * answer.load.tier_bytes[t] /
                                                    answer.load.bytes);
      }
    }
    asked.warm = middle_time(std::move(times));
    return asked;
  }

  /// The first call asks each question cold, too.
  StatusOr<std::vector<Asked>> ask_all(Tier tier, const std::string& when) {
    std::vector<Asked> all;
    for (Progress progress("demo: asking", questions_.size(), !globals_.json);
         Question & question : questions_) {
      progress.show(all.size(), question.document->name);
      if (question.logits.empty()) {
        std::vector<Nanos> times;
        for (uint32_t round = 0; round < options_.rounds; ++round) {
          TERRACE_ASSIGN_OR_RETURN(const Answer answer, ask(question, nullptr));
          times.push_back(answer.time_to_first_token);
          if (round == 0) question.logits = answer.logits;
        }
        question.cold = middle_time(std::move(times));
      }
      TERRACE_ASSIGN_OR_RETURN(all.emplace_back(), ask_warm(question));
    }
    check_answers(all, tier, when);
    return all;
  }

  void check_answers(const std::vector<Asked>& all, Tier tier, const std::string& when) {
    say("\n" + to_text(all));
    size_t identical = 0, hits = 0, long_prompts = 0, fast = 0;
    double slowest = 0;  // largest ratio of warm to cold
    for (const Asked& asked : all) {
      identical += asked.bit_identical ? 1 : 0;
      hits += asked.hit_tokens[static_cast<size_t>(tier)] > 0 ? 1 : 0;
      if (asked.prompt_tokens < kLongPromptTokens) continue;
      ++long_prompts;
      const double part =
          static_cast<double>(asked.warm.count()) / static_cast<double>(asked.cold.count());
      slowest = std::max(slowest, part);
      fast += part <= 0.5 ? 1 : 0;
    }
    const std::string of = " of " + std::to_string(all.size()) + " answers";
    check("logits bit-identical " + when, identical == all.size(), std::to_string(identical) + of);
    check("hits " + when, hits == all.size(), std::to_string(hits) + of);
    check("warm TTFT at most half of cold " + when, fast == long_prompts && long_prompts > 0,
          std::to_string(fast) + " of " + std::to_string(long_prompts) +
              " prompts of 1,000 tokens " + "or more; the slowest took " + fixed(slowest * 100, 0) +
              " % of cold");
  }

  Status kill_in_the_middle(uint64_t whole_bytes) {
    say("\nkilling the node (SIGKILL) in the middle of a load ...\n");
    const Question& question = questions_[0];
    Nanos killed{0}, serving{0};
    Status restarted;
    for (int attempt = 0; attempt < kKillsMax; ++attempt) {
      InterruptedStore store(&rig_.store(), [&] {
        restarted = rig_.store().wait_layer(0);  // now the load is in progress
        if (!restarted.ok()) return;
        killed = clock_.now();
        restarted = rig_.restart_node();
        if (restarted.ok()) restarted = rig_.wait_for_nvme(question.prompt);
        serving = clock_.now();
      });
      TERRACE_ASSIGN_OR_RETURN(const Answer answer, ask(question, &store));
      TERRACE_RETURN_IF_ERROR(restarted);
      TERRACE_RETURN_IF_ERROR(rig_.wait_for_session(question.prompt));
      const LoadReport& load = answer.load;
      if (load.chunks == load.expected_chunks) continue;  // the load had already ended
      check("killed in the middle of a load", same_bits(answer.logits, question.logits),
            human_bytes(load.bytes) + " of " + human_bytes(whole_bytes) + " had arrived, " +
                std::to_string(load.chunks) + " of " + std::to_string(load.expected_chunks) +
                " chunks whole; the rest was computed; logits " +
                (same_bits(answer.logits, question.logits) ? "identical" : "DIFFER"));
      check("back from nvme within 2 s of the kill", serving - killed <= kServingBound,
            human_duration(serving - killed));
      return ok_status();
    }
    check("killed in the middle of a load", false, "every load was over before the kill came");
    return ok_status();
  }

  /// `before`: the tokens of the first question that hit so far.
  Status flip(uint32_t before) {
    say("\nflipping one bit of a stored chunk in the data file ...\n");
    const Question& question = questions_[0];
    const uint32_t chunk = before / EngineRig::kChunkTokens / 2;
    TERRACE_RETURN_IF_ERROR(node_.process().stop());
    TERRACE_RETURN_IF_ERROR(rig_.flip_bit(question.prompt, chunk));
    TERRACE_RETURN_IF_ERROR(rig_.restart_node());
    TERRACE_RETURN_IF_ERROR(rig_.wait_for_session(question.prompt));
    TERRACE_ASSIGN_OR_RETURN(const Answer answer, ask(question, &rig_.store(), true));
    Globals own;
    own.node = node_.process().endpoint();
    TERRACE_ASSIGN_OR_RETURN(const proto::NodeStatusReply status, node_status(own));
    const uint64_t crc_failures = counter_of(status, "crc_failures_nvme");
    const uint64_t quarantined = counter_of(status, "quarantined_objects");
    check("a flipped bit is a counted miss",
          same_bits(answer.logits, question.logits) && crc_failures == 1 && quarantined == 1 &&
              answer.hit_tokens == chunk * EngineRig::kChunkTokens,
          std::to_string(answer.hit_tokens) + " of " + std::to_string(before) +
              " tokens hit, the rest computed; node counts " + std::to_string(crc_failures) +
              " CRC failure, " + std::to_string(quarantined) + " quarantined; logits " +
              (same_bits(answer.logits, question.logits) ? "identical" : "DIFFER"));
    TERRACE_ASSIGN_OR_RETURN(const Answer healed, ask(question, &rig_.store()));
    check("and heals", same_bits(healed.logits, question.logits) && healed.hit_tokens == before,
          "stored anew by the engine: " + std::to_string(healed.hit_tokens) + " tokens hit");
    return ok_status();
  }

  StatusOr<LoadedModel> chosen_model() const {
    return options_.model.empty() ? builtin_model(1) : load_model(options_.model);
  }

  Status slow_link() {
    say("\nasking over a link that delivers as slowly as the engine computes ...\n");
    SlowLinkTimes times;
    bool fastest = false;
    for (int attempt = 0; attempt < kSlowLinksMax && !fastest; ++attempt) {
      TERRACE_ASSIGN_OR_RETURN(LoadedModel model, chosen_model());
      TERRACE_ASSIGN_OR_RETURN(times, ask_over_slow_link(std::move(model), questions_[0].prompt,
                                                         options_.rounds, options_.directory));
      fastest = times.planned < std::min(times.computed, times.loaded);
    }
    check("loading and computing at the same time is the fastest", times.same_logits && fastest,
          "computed in " + human_duration(times.computed) + ", loaded in " +
              human_duration(times.loaded) + ", both in " + human_duration(times.planned) +
              " with " + human_count(times.loaded_tokens) + " tokens loaded; logits " +
              (times.same_logits ? "identical" : "DIFFER"));
    return ok_status();
  }

  Status steps() override {
    TERRACE_RETURN_IF_ERROR(read_documents());
    TERRACE_ASSIGN_OR_RETURN(LoadedModel model, chosen_model());
    TERRACE_RETURN_IF_ERROR(rig_.start(std::move(model), options_.document_tokens));
    const std::string model_name = options_.model.empty() ? "built in" : options_.model;
    facts_["documents"] = folder_;
    facts_["model"] = model_name;
    say(std::to_string(documents_.size()) + " documents of " + folder_ + ", model " + model_name +
        ", node " + node_.process().endpoint() + "\n");
    for (const std::string& note : rig_.engine().notes()) say(note + "\n");
    TERRACE_RETURN_IF_ERROR(precompute());
    TERRACE_ASSIGN_OR_RETURN(const std::vector<Asked> first, ask_all(Tier::dram, "from dram"));
    facts_["questions"] = json_of(first);
    TERRACE_RETURN_IF_ERROR(kill_in_the_middle(first[0].bytes));
    TERRACE_ASSIGN_OR_RETURN(const std::vector<Asked> again,
                             ask_all(Tier::nvme, "from nvme after the kill"));
    facts_["questions_after_restart"] = json_of(again);
    TERRACE_RETURN_IF_ERROR(flip(again[0].hits()));
    return options_.slow_link ? slow_link() : ok_status();
  }

  std::string folder_;  // of the documents
  std::vector<Document> documents_;
  EngineRig rig_{&node_};
  std::vector<Question> questions_;
};
}  // namespace

int run_engine_demo(const DemoOptions& options, const Globals& globals) {
  return EngineDemo(options, globals).run();
}
}  // namespace terrace
