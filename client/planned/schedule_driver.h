// Carries out what a LoadSchedule decides: starts loads, watches them, and gives them up. A
// subclass says how chunks are loaded, and how its engine waits. One thread at a time.
#pragma once
#include <list>
#include <optional>

#include "client/planned/choose_plan.h"
#include "client/pool/load_meter.h"

namespace terrace {

class ScheduleDriver {
 public:
  ScheduleDriver(const ScheduleDriver&) = delete;
  ScheduleDriver& operator=(const ScheduleDriver&) = delete;
  /// Returns when nothing writes to the engine's memory any more.
  void stop();

 protected:
  struct Fetch {
    uint32_t first = 0, end = 0;  // chunks
    OpId op{};
    Nanos began{0};
    bool given_up = false;
    bool inputs = false;  // it has only layer inputs
    LoadMeter meter;
  };
  /// `clock` null: the system's. A subclass calls stop() in its destructor.
  ScheduleDriver(Client* client, const Clock* clock, const ChosenPlan& chosen);
  ~ScheduleDriver() = default;

  virtual StatusOr<OpId> submit(Fetch* fetch) = 0;
  /// How much has arrived, from 0 to 1.
  virtual double share(const Fetch& fetch) const = 0;
  /// By chunk, whether the fetch has loaded it. Nullopt: submit the chunks again.
  virtual std::optional<std::vector<bool>> loaded_by(const Fetch& fetch,
                                                     const Completion& done) = 0;

  /// False: the action is the engine's.
  bool carry_out(const LoadAction& action);
  /// Tells the schedule what has arrived.
  void look();
  /// Ends the fetch if it completes within this time.
  void await(const Fetch& fetch, milliseconds time);
  /// Tells the client how fast the engine computed without loaded KV.
  void report_speed() const;

  Client* const client_;
  const SystemClock system_clock_;
  const Clock& clock_;
  const Nanos began_;
  const uint32_t chunk_tokens_;
  LoadSchedule schedule_;
  std::list<Fetch> fetches_;  // in flight, the oldest first
  bool finished_ = false;
  PlannedLoadReport report_;

 private:
  void start(uint32_t first, uint32_t end);
  void give_up(Fetch* fetch);
  void ended(const Fetch& fetch, StatusOr<Completion> result);
};
}  // namespace terrace
