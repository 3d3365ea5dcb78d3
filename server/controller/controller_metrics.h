// Exports the controller's state to Prometheus.
#pragma once
#include "server/controller/exchange/controller_service.h"
#include "server/controller/node_tokens.h"
#include "server/service/metric_sink.h"
#include "server/service/server_certificate.h"

namespace terrace {

void add_controller_metrics(const ParameterExchange& exchange, const MemberRegistry& members,
                            MetricSink* out);
void add_call_metrics(const ControllerCallCounts& calls, MetricSink* out);
void add_credential_metrics(const NodeTokens& tokens, const ServerCertificate& certificate,
                            MetricSink* out);
}  // namespace terrace
