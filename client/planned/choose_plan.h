// Chooses the plan with which a PlannedLoad begins. No I/O. Thread-safe.
#pragma once
#include "client/plan/load_schedule.h"
#include "client/planned_load.h"

namespace terrace {

struct ChosenPlan {
  LoadPlan plan;
  LoadScheduleOptions options;
};
/// Errors as PlannedLoad::start().
StatusOr<ChosenPlan> choose_plan(Client* client, const PlannedLoadRequest& request);
}  // namespace terrace
