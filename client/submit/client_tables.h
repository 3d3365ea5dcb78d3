// What the engine's threads and the loop thread share. Each member is thread-safe.
#pragma once
#include "client/memory/regions.h"
#include "client/memory/views.h"
#include "client/ops/completions.h"
#include "client/plan/rates.h"
#include "client/routing/key_places.h"
#include "client/session/control_channel.h"
#include "client/session/counters.h"
#include "client/session/fallbacks.h"
#include "client/session/namespaces.h"
#include "kernels/engine/engine_device.h"

namespace terrace {

struct ClientTables {
  /// One control channel for each endpoint.
  ClientTables(ClientConfig its_config, std::vector<std::unique_ptr<ControlChannel>> controls)
      : config(std::move(its_config)),
        nodes(config, std::move(controls)),
        completions(config.operations_max),
        measurements(config.endpoints.size()) {}

  const ClientConfig config;
  const SystemClock clock{};
  NodeSet nodes;
  KeyPlaces places;
  ClientCounters counters;
  OpenedNamespaces namespaces;
  MemoryTable regions;
  Completions completions;
  Views views;
  Measurements measurements;
  Fallbacks fallbacks;
  /// Set while the client opens. They are here because the cards release them only with the loop.
  std::vector<std::unique_ptr<DeviceAllocation>> device_rings;
};
}  // namespace terrace
