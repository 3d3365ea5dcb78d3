# promtool test rules terrace.rules_test.yml
# One pair of nodes is well and stays silent, the other has every fault that an alert is about.
rule_files: [terrace.rules.yml]
evaluation_interval: 5m
tests:
  - name: a healthy node
    interval: 1m
    input_series:
      - {series: 'up{job="terrace", instance="well"}', values: "1x120"}
      - {series: 'terrace_server_requested_tokens_total{job="terrace", instance="well", result="found"}', values: "0+600x120"}
      - {series: 'terrace_server_requested_tokens_total{job="terrace", instance="well", result="missed"}', values: "0+400x120"}
      - {series: 'terrace_server_saved_computation_seconds_total{job="terrace", instance="well"}', values: "0+60x120"}
      - {series: 'terrace_server_load_wait_seconds_total{job="terrace", instance="well"}', values: "0+6x120"}
      - {series: 'terrace_server_loads_total{job="terrace", instance="well"}', values: "0+60x120"}
      # Refused for what the client did, and misses that are none of the node's faults.
      - {series: 'terrace_storage_puts_refused_total{job="terrace", instance="well", reason="space"}', values: "7x120"}
      - {series: 'terrace_storage_puts_refused_total{job="terrace", instance="well", reason="abandoned"}', values: "0+60x120"}
      - {series: 'terrace_server_overload_refusals_total{job="terrace", instance="well", lane="load"}', values: "7x120"}
      - {series: 'terrace_server_fetch_misses_total{job="terrace", instance="well", reason="NOT_FOUND"}', values: "0+600x120"}
      - {series: 'terrace_server_fetch_misses_total{job="terrace", instance="well", reason="DATA_LOSS"}', values: "0+1x120"}
      - {series: 'terrace_server_fetch_hits_total{job="terrace", instance="well"}', values: "0+600x120"}
      - {series: 'terrace_storage_evictions_undemoted_total{job="terrace", instance="well"}', values: "7x120"}
      - {series: 'terrace_storage_device_health{job="terrace", instance="well", path="/d", health="ok"}', values: "1x120"}
      - {series: 'terrace_storage_device_health{job="terrace", instance="well", path="/e", health="draining"}', values: "1x120"}
      - {series: 'terrace_storage_device_health{job="terrace", instance="well", path="/d", health="fenced"}', values: "0x120"}
      - {series: 'terrace_storage_quarantined_objects_total{job="terrace", instance="well"}', values: "7x120"}
      - {series: 'terrace_storage_shared_fenced{job="terrace", instance="well"}', values: "0x120"}
      - {series: 'terrace_server_controller_silent{job="terrace", instance="well"}', values: "0x120"}
      - {series: 'terrace_storage_lru_order{job="terrace", instance="well"}', values: "0x120"}
      # No sweeper, but no shared tier either.
      - {series: 'terrace_storage_shared_sweeper{job="terrace", instance="well"}', values: "0x120"}
      - {series: 'terrace_storage_capacity_bytes{job="terrace", instance="well", tier="shared"}', values: "0x120"}
    promql_expr_test:
      - expr: job:terrace_token_hits:ratio_rate10m
        eval_time: 1h
        exp_samples: [{labels: 'job:terrace_token_hits:ratio_rate10m{job="terrace"}', value: 0.6}]
      - expr: round(job:terrace_saved_seconds:mean10m, 0.001)
        eval_time: 1h
        exp_samples: [{labels: '{job="terrace"}', value: 0.9}]
    alert_rule_test:
      - {alertname: TerraceNodeDown, eval_time: 2h}
      - {alertname: TerraceHitRatioHalved, eval_time: 2h}
      - {alertname: TerraceHitsDropped, eval_time: 2h}
      - {alertname: TerraceSlowerThanComputing, eval_time: 2h}
      - {alertname: TerracePutsRefused, eval_time: 2h}
      - {alertname: TerraceOverloaded, eval_time: 2h}
      - {alertname: TerraceLoadsFail, eval_time: 2h}
      - {alertname: TerraceNodeSlow, eval_time: 2h}
      - {alertname: TerraceDamagedLoads, eval_time: 2h}
      - {alertname: TerraceNvmeTooSlow, eval_time: 2h}
      - {alertname: TerraceDeviceFails, eval_time: 2h}
      - {alertname: TerraceDamagedData, eval_time: 2h}
      - {alertname: TerraceSharedTierFenced, eval_time: 2h}
      - {alertname: TerraceControllerSilent, eval_time: 2h}
      - {alertname: TerraceLruOrder, eval_time: 2h}
      - {alertname: TerraceNoSweeper, eval_time: 2h}

  - name: a node with every fault
    interval: 1m
    input_series:
      - {series: 'up{job="terrace", instance="ill"}', values: "0x60"}
      - {series: 'terrace_server_saved_computation_seconds_total{job="terrace", instance="ill"}', values: "0+60x60"}
      - {series: 'terrace_server_load_wait_seconds_total{job="terrace", instance="ill"}', values: "0+180x60"}
      - {series: 'terrace_server_loads_total{job="terrace", instance="ill"}', values: "0+60x60"}
      - {series: 'terrace_storage_puts_refused_total{job="terrace", instance="ill", reason="space"}', values: "0+60x60"}
      - {series: 'terrace_server_overload_refusals_total{job="terrace", instance="ill", lane="load"}', values: "0+60x60"}
      - {series: 'terrace_server_fetch_misses_total{job="terrace", instance="ill", reason="DATA_LOSS"}', values: "0+60x60"}
      - {series: 'terrace_server_fetch_hits_total{job="terrace", instance="ill"}', values: "0+600x60"}
      - {series: 'terrace_server_slow_links{job="terrace", instance="ill"}', values: "1x60"}
      - {series: 'terrace_server_damaged_loads_total{job="terrace", instance="ill"}', values: "0+1x60"}
      - {series: 'terrace_storage_evictions_undemoted_total{job="terrace", instance="ill"}', values: "0+60x60"}
      - {series: 'terrace_storage_device_health{job="terrace", instance="ill", path="/d", health="fenced"}', values: "1x60"}
      - {series: 'terrace_storage_quarantined_objects_total{job="terrace", instance="ill"}', values: "0+1x60"}
      - {series: 'terrace_storage_shared_fenced{job="terrace", instance="ill"}', values: "1x60"}
      - {series: 'terrace_server_controller_silent{job="terrace", instance="ill"}', values: "1x60"}
      - {series: 'terrace_storage_shared_sweeper{job="terrace", instance="ill"}', values: "0x60"}
      - {series: 'terrace_storage_capacity_bytes{job="terrace", instance="ill", tier="shared"}', values: "1000x60"}
    alert_rule_test:
      - alertname: TerraceNodeDown
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, job: terrace, instance: ill}
            exp_annotations: {summary: "ill does not answer; its objects are missed."}
      - alertname: TerraceSlowerThanComputing
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace}
            exp_annotations: {summary: "Loading takes longer than computing: a load saves -2s."}
      - alertname: TerracePutsRefused
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace, instance: ill, reason: space}
            exp_annotations: {summary: "ill refuses 1 puts per second: space."}
      - alertname: TerraceOverloaded
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace, instance: ill}
            exp_annotations: {summary: "ill refuses 1 requests per second."}
      - alertname: TerraceLoadsFail
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace, instance: ill}
            exp_annotations: {summary: "ill has objects that it does not deliver in time or whole."}
      - alertname: TerraceNodeSlow
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace, instance: ill}
            exp_annotations: {summary: "Clients avoid ill, because its loads are late."}
      - alertname: TerraceDamagedLoads
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace, instance: ill}
            exp_annotations: {summary: "Clients got damaged bytes from ill, and did not use them."}
      - alertname: TerraceNvmeTooSlow
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace, instance: ill}
            exp_annotations: {summary: "ill loses 1 objects per second before NVMe has them."}
      - alertname: TerraceDeviceFails
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, job: terrace, instance: ill, path: /d, health: fenced}
            exp_annotations: {summary: "/d of ill is fenced."}
      - alertname: TerraceDamagedData
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace, instance: ill}
            exp_annotations: {summary: "ill removed damaged objects."}
      - alertname: TerraceSharedTierFenced
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, job: terrace, instance: ill}
            exp_annotations: {summary: "ill does not use the shared tier, because it does not answer."}
      - alertname: TerraceControllerSilent
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace, instance: ill}
            exp_annotations: {summary: "ill learns alone, because no controller answers."}
      - alertname: TerraceNoSweeper
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace}
            exp_annotations: {summary: "No node of terrace sweeps the shared tier, so it will fill up."}

  - name: what a node learned misleads
    interval: 5m
    input_series:
      - {series: 'terrace_storage_lru_order{job="terrace", instance="misled"}', values: "1x100"}
    alert_rule_test:
      - {alertname: TerraceLruOrder, eval_time: 5h}
      - alertname: TerraceLruOrder
        eval_time: 7h
        exp_alerts:
          - exp_labels: {severity: info, job: terrace, instance: misled}
            exp_annotations: {summary: "misled has evicted in LRU order for hours, because what it learned misleads."}

  - name: half of the hits are gone since last week
    interval: 5m
    input_series:
      - {series: 'job:terrace_token_hits:ratio_rate10m{job="terrace"}', values: "0.8x2040 0.3x60"}
    alert_rule_test:
      - {alertname: TerraceHitRatioHalved, eval_time: 170h}
      - alertname: TerraceHitRatioHalved
        eval_time: 172h
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace}
            exp_annotations: {summary: "The cache has 30% of the tokens; a week ago it had twice as many."}

  - name: most hits are gone at once
    interval: 5m
    input_series:
      - {series: 'job:terrace_token_hits:ratio_rate10m{job="terrace"}', values: "0.8x36 0.7x5 0.085x12"}
    alert_rule_test:
      - {alertname: TerraceHitsDropped, eval_time: 210m}
      - alertname: TerraceHitsDropped
        eval_time: 225m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace}
            exp_annotations: {summary: "Engines find 8.5% of their tokens, less than half of what they found in the last hours."}

  - name: a healthy cluster, whose leader changes and from which a node is drained and removed
    interval: 1m
    input_series:
      - {series: 'up{job="terrace-controller", instance="a"}', values: "1x240"}
      - {series: 'up{job="other", instance="x"}', values: "0x240"}
      - {series: 'terrace_controller_leads{job="terrace-controller", instance="a"}', values: "1x60 0x180"}
      - {series: 'terrace_controller_leads{job="terrace-controller", instance="b"}', values: "0x60 1x180"}
      - {series: 'terrace_controller_member_state{job="terrace-controller", instance="b", node="well", state="up"}', values: "1x240"}
      - {series: 'terrace_controller_member_state{job="terrace-controller", instance="b", node="old", state="draining"}', values: "_x60 1x10 stale"}
      - {series: 'terrace_controller_member_state{job="terrace-controller", instance="b", node="old", state="gone"}', values: "_x71 1x170"}
      - {series: 'terrace_controller_cut_off{job="terrace-controller", instance="b"}', values: "0x240"}
      - {series: 'terrace_controller_store_failures_total{job="terrace-controller", instance="a"}', values: "0x60 3x180"}
      - {series: 'terrace_cluster_controller_silent{job="terrace", instance="well"}', values: "0x240"}
      - {series: 'terrace_server_tls_certificate_expiry_timestamp_seconds{job="terrace", instance="well"}', values: "5184000x240"}
      - {series: 'terrace_server_credentials_refused{job="terrace", instance="well", file="certificate"}', values: "0x240"}
    alert_rule_test:
      - {alertname: TerraceNodeDown, eval_time: 4h}
      - {alertname: TerraceNodeSuspect, eval_time: 4h}
      - {alertname: TerraceNodeGone, eval_time: 4h}
      - {alertname: TerraceNodeDrainsForHours, eval_time: 4h}
      - {alertname: TerraceHeartbeatsFail, eval_time: 4h}
      - {alertname: TerraceControllerDown, eval_time: 4h}
      - {alertname: TerraceNoLeader, eval_time: 4h}
      - {alertname: TerraceControllerCutOff, eval_time: 4h}
      - {alertname: TerraceControllerStoreFails, eval_time: 4h}
      - {alertname: TerraceCertificateExpires, eval_time: 4h}
      - {alertname: TerraceCredentialsRefused, eval_time: 4h}

  - name: one node dies while the leader changes, and another stays draining
    interval: 1m
    input_series:
      - {series: 'terrace_controller_member_state{job="terrace-controller", instance="a", node="dead", state="suspect"}', values: "1x2 stale"}
      - {series: 'terrace_controller_member_state{job="terrace-controller", instance="b", node="dead", state="suspect"}', values: "_x3 1x6 stale"}
      - {series: 'terrace_controller_member_state{job="terrace-controller", instance="b", node="dead", state="gone"}', values: "_x10 1x50"}
      - {series: 'terrace_controller_member_state{job="terrace-controller", instance="b", node="slow", state="draining"}', values: "1x240"}
    alert_rule_test:
      - alertname: TerraceNodeSuspect
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, job: terrace-controller, node: dead}
            exp_annotations: {summary: "The controller does not hear from dead, so it gets no new prompts."}
      - alertname: TerraceNodeGone
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace-controller, node: dead}
            exp_annotations: {summary: "dead was silent and has left the cluster."}
      - {alertname: TerraceNodeDrainsForHours, eval_time: 2h}
      - alertname: TerraceNodeDrainsForHours
        eval_time: 4h
        exp_alerts:
          - exp_labels: {severity: info, job: terrace-controller, node: slow}
            exp_annotations: {summary: "slow has been draining for hours, and gets no new prompts."}

  - name: the store fails, and then the controller dies
    interval: 1m
    input_series:
      - {series: 'up{job="terrace-controller", instance="a"}', values: "1x30 0x30"}
      - {series: 'terrace_controller_leads{job="terrace-controller", instance="a"}', values: "0x30 stale"}
      - {series: 'terrace_controller_store_failures_total{job="terrace-controller", instance="a"}', values: "0+60x30 stale"}
      - {series: 'terrace_cluster_controller_silent{job="terrace", instance="ill"}', values: "1x60"}
    alert_rule_test:
      - alertname: TerraceControllerStoreFails
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace-controller, instance: a}
            exp_annotations: {summary: "a cannot write to its directory or etcd."}
      - alertname: TerraceHeartbeatsFail
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace, instance: ill}
            exp_annotations: {summary: "No leader answers ill; it keeps its last cluster view."}
      - alertname: TerraceNoLeader
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: terrace-controller}
            exp_annotations: {summary: "No controller of terrace-controller leads, so no node can join or leave."}
      - alertname: TerraceNoLeader
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, job: terrace-controller}
            exp_annotations: {summary: "No controller of terrace-controller leads, so no node can join or leave."}
      - alertname: TerraceControllerDown
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace-controller, instance: a}
            exp_annotations: {summary: "The controller a does not answer."}

  - name: a leader is cut off, and the renewal of its certificate fails
    interval: 1m
    input_series:
      - {series: 'terrace_controller_cut_off{job="terrace-controller", instance="a"}', values: "1x60"}
      - {series: 'terrace_controller_tls_certificate_expiry_timestamp_seconds{job="terrace-controller", instance="a"}', values: "176400x60"}
      - {series: 'terrace_controller_credentials_refused{job="terrace-controller", instance="a", file="certificate"}', values: "1x60"}
    alert_rule_test:
      - alertname: TerraceControllerCutOff
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: critical, job: terrace-controller, instance: a}
            exp_annotations: {summary: "a does not hear from most members, and leaves their states as they are."}
      - alertname: TerraceCertificateExpires
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace-controller, instance: a}
            exp_annotations: {summary: "The certificate of a has 2d 0h 0m 0s left."}
      - alertname: TerraceCredentialsRefused
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace-controller, instance: a, file: certificate}
            exp_annotations: {summary: "a cannot use its new certificate file, and keeps the old one."}

  - name: one node is half dead and has other tokens, and another has a short trouble
    interval: 1m
    input_series:
      - {series: 'terrace_server_problem{job="terrace", instance="ill", kind="slow_shared_tier"}', values: "1x60"}
      - {series: 'terrace_server_problem{job="terrace", instance="well", kind="slow_shared_tier"}', values: "0x48 1 0x10"}
      - {series: 'terrace_server_problem{job="terrace", instance="ill", kind="late_saves"}', values: "1x60"}
      - {series: 'terrace_server_problem{job="terrace", instance="well", kind="late_saves"}', values: "0x48 1 0x10"}
      - {series: 'terrace_server_problem{job="terrace", instance="ill", kind="near_limit"}', values: "1x60"}
      - {series: 'terrace_server_problem{job="terrace", instance="well", kind="near_limit"}', values: "0x48 1 0x10"}
      - {series: 'terrace_server_problem{job="terrace", instance="ill", kind="purges_delayed"}', values: "1x60"}
      - {series: 'terrace_server_problem{job="terrace", instance="well", kind="purges_delayed"}', values: "0x48 1 0x10"}
      - {series: 'terrace_server_problem{job="terrace", instance="ill", kind="index_repaired"}', values: "1x60"}
      - {series: 'terrace_server_problem{job="terrace", instance="well", kind="index_repaired"}', values: "0x60"}
      - {series: 'terrace_server_setting_digest{job="terrace", instance="ill", setting="tokens"}', values: "5x60"}
      - {series: 'terrace_server_setting_digest{job="terrace", instance="well", setting="tokens"}', values: "7x60"}
      - {series: 'terrace_server_setting_digest{job="terrace", instance="ill", setting="shared_bytes_max"}', values: "0x60"}
      - {series: 'terrace_server_setting_digest{job="terrace", instance="well", setting="shared_bytes_max"}', values: "9x60"}
    alert_rule_test:
      - alertname: TerraceLoadsDelayed
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace, instance: ill, kind: slow_shared_tier}
            exp_annotations: {summary: "ill is late for a cause other than its link: slow_shared_tier."}
      - alertname: TerraceSavesFail
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace, instance: ill, kind: late_saves}
            exp_annotations: {summary: "ill does not keep what engines save: late_saves."}
      - alertname: TerraceNearLimit
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace, instance: ill, kind: near_limit}
            exp_annotations: {summary: "ill is near its limit of sessions, namespaces or pinned bytes."}
      - alertname: TerraceIndexLogRepaired
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace, instance: ill, kind: index_repaired}
            exp_annotations: {summary: "ill has repaired a damaged log in its data directory."}
      - alertname: TerraceErasingDelayed
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace, instance: ill, kind: purges_delayed}
            exp_annotations: {summary: "ill has not finished a purge or a revocation: purges_delayed."}
      - alertname: TerraceConfigurationsDiffer
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace, setting: tokens}
            exp_annotations: {summary: "The nodes of terrace differ in tokens."}

  - name: the disk of an index service fills, and then the service dies
    interval: 1m
    input_series:
      - {series: 'up{job="terrace-index", instance="i"}', values: "1x30 0x30"}
      - {series: 'terrace_vectors_write_failing{job="terrace-index", instance="i"}', values: "0x10 1x19 stale"}
    alert_rule_test:
      - {alertname: TerraceIndexCannotWrite, eval_time: 10m}
      - {alertname: TerraceIndexDown, eval_time: 20m}
      - alertname: TerraceIndexCannotWrite
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace-index, instance: i}
            exp_annotations: {summary: "The index service i cannot write its files, and takes no new entries."}
      - alertname: TerraceIndexDown
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace-index, instance: i}
            exp_annotations: {summary: "The index service i does not answer, so its scopes miss."}

  - name: a drive wears by the writes of the last day
    interval: 5m
    input_series:
      - {series: 'terrace_storage_device_capacity_bytes{job="terrace", instance="a", path="/busy"}', values: "288x320"}
      - {series: 'terrace_storage_device_written_bytes_total{job="terrace", instance="a", path="/busy"}', values: "0+9x320"}
      - {series: 'terrace_storage_device_capacity_bytes{job="terrace", instance="a", path="/burst"}', values: "288x320"}
      - {series: 'terrace_storage_device_written_bytes_total{job="terrace", instance="a", path="/burst"}', values: "0x280 0+18x39"}
      - {series: 'terrace_storage_device_capacity_bytes{job="terrace", instance="a", path="/missing"}', values: "0x320"}
      - {series: 'terrace_storage_device_written_bytes_total{job="terrace", instance="a", path="/missing"}', values: "0+1x320"}
    alert_rule_test:
      - alertname: TerraceDriveWears
        eval_time: 26h
        exp_alerts:
          - exp_labels: {severity: warning, job: terrace, instance: a, path: /busy}
            exp_annotations: {summary: "/busy of a gets 9 drive writes a day."}

  - name: engines lose nodes, and after 30 minutes one node dies
    interval: 1m
    input_series:
      - {series: 'up{job="terrace", instance="a"}', values: "1x30 0x30"}
      - {series: 'vllm:terrace_nodes_known{job="engines", instance="well", engine="0"}', values: "4x60"}
      - {series: 'vllm:terrace_nodes_up{job="engines", instance="well", engine="0"}', values: "4x30 3x30"}
      - {series: 'vllm:terrace_lookups_total{job="engines", instance="well", engine="0"}', values: "0+60x60"}
      - {series: 'vllm:terrace_nodes_known{job="engines", instance="cut", engine="0"}', values: "4x60"}
      - {series: 'vllm:terrace_nodes_up{job="engines", instance="cut", engine="0"}', values: "1x60"}
      - {series: 'vllm:terrace_lookups_total{job="engines", instance="cut", engine="0"}', values: "0+60x60"}
      - {series: 'vllm:terrace_nodes_known{job="engines", instance="idle", engine="0"}', values: "4x60"}
      - {series: 'vllm:terrace_nodes_up{job="engines", instance="idle", engine="0"}', values: "1x60"}
      - {series: 'vllm:terrace_lookups_total{job="engines", instance="idle", engine="0"}', values: "7x60"}
      - {series: 'vllm:terrace_nodes_known{job="engines", instance="brief", engine="0"}', values: "4x60"}
      - {series: 'vllm:terrace_nodes_up{job="engines", instance="brief", engine="0"}', values: "4x12 1x6 4x40"}
      - {series: 'vllm:terrace_lookups_total{job="engines", instance="brief", engine="0"}', values: "0+60x60"}
      # Only the second rank has lost a node.
      - {series: 'sglang:terrace_nodes_known{job="engines", instance="rank", tp_rank="0"}', values: "4x60"}
      - {series: 'sglang:terrace_nodes_up{job="engines", instance="rank", tp_rank="0"}', values: "4x60"}
      - {series: 'sglang:terrace_lookups_total{job="engines", instance="rank", tp_rank="0"}', values: "0+60x60"}
      - {series: 'sglang:terrace_nodes_known{job="engines", instance="rank", tp_rank="1"}', values: "4x60"}
      - {series: 'sglang:terrace_nodes_up{job="engines", instance="rank", tp_rank="1"}', values: "3x60"}
      - {series: 'sglang:terrace_lookups_total{job="engines", instance="rank", tp_rank="1"}', values: "0+60x60"}
      # In a large cluster, sessions open on demand.
      - {series: 'vllm:terrace_nodes_known{job="engines", instance="large", engine="0"}', values: "1000x60"}
      - {series: 'vllm:terrace_nodes_up{job="engines", instance="large", engine="0"}', values: "17x60"}
      - {series: 'vllm:terrace_lookups_total{job="engines", instance="large", engine="0"}', values: "0+60x60"}
      - {series: 'sglang:terrace_nodes_known{job="engines", instance="alone", tp_rank="0"}', values: "1000x60"}
      - {series: 'sglang:terrace_nodes_up{job="engines", instance="alone", tp_rank="0"}', values: "1x60"}
      - {series: 'sglang:terrace_lookups_total{job="engines", instance="alone", tp_rank="0"}', values: "0+60x60"}
    alert_rule_test:
      - {alertname: TerraceEngineCutOff, eval_time: 5m}
      - alertname: TerraceEngineCutOff
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: engines, instance: cut}
            exp_annotations: {summary: "The engine cut does not reach 3 of its nodes, and misses their prompts."}
          - exp_labels: {severity: warning, job: engines, instance: rank}
            exp_annotations: {summary: "The engine rank does not reach 1 of its nodes, and misses their prompts."}
          - exp_labels: {severity: warning, job: engines, instance: alone}
            exp_annotations: {summary: "The engine alone does not reach 999 of its nodes, and misses their prompts."}
      - alertname: TerraceEngineCutOff
        eval_time: 55m
        exp_alerts:
          - exp_labels: {severity: warning, job: engines, instance: cut}
            exp_annotations: {summary: "The engine cut does not reach 3 of its nodes, and misses their prompts."}
          - exp_labels: {severity: warning, job: engines, instance: alone}
            exp_annotations: {summary: "The engine alone does not reach 999 of its nodes, and misses their prompts."}

  - name: the loads of some engines are late
    interval: 1m
    input_series:
      - {series: 'vllm:terrace_loads_late_total{job="engines", instance="well", engine="0"}', values: "0+5x60"}
      - {series: 'vllm:terrace_loads_plain_total{job="engines", instance="well", engine="0"}', values: "0+20x60"}
      - {series: 'vllm:terrace_loads_by_layer_total{job="engines", instance="well", engine="0"}', values: "0+20x60"}
      - {series: 'vllm:terrace_loads_with_jump_total{job="engines", instance="well", engine="0"}', values: "0+20x60"}
      - {series: 'vllm:terrace_loads_late_total{job="engines", instance="quiet", engine="0"}', values: "0+0.2x60"}
      - {series: 'vllm:terrace_loads_plain_total{job="engines", instance="quiet", engine="0"}', values: "0+0.4x60"}
      - {series: 'vllm:terrace_loads_by_layer_total{job="engines", instance="quiet", engine="0"}', values: "0+0x60"}
      - {series: 'vllm:terrace_loads_with_jump_total{job="engines", instance="quiet", engine="0"}', values: "0+0x60"}
      - {series: 'vllm:terrace_loads_late_total{job="engines", instance="late", engine="0"}', values: "0+15x60"}
      - {series: 'vllm:terrace_loads_plain_total{job="engines", instance="late", engine="0"}', values: "0+20x60"}
      - {series: 'vllm:terrace_loads_by_layer_total{job="engines", instance="late", engine="0"}', values: "0+20x60"}
      - {series: 'vllm:terrace_loads_with_jump_total{job="engines", instance="late", engine="0"}', values: "0+20x60"}
      # Two ranks count the same loads. Only those of the second are late.
      - {series: 'sglang:terrace_loads_late_total{job="engines", instance="rank", tp_rank="0"}', values: "0+0x60"}
      - {series: 'sglang:terrace_loads_plain_total{job="engines", instance="rank", tp_rank="0"}', values: "0+40x60"}
      - {series: 'sglang:terrace_loads_by_layer_total{job="engines", instance="rank", tp_rank="0"}', values: "0+20x60"}
      - {series: 'sglang:terrace_loads_late_total{job="engines", instance="rank", tp_rank="1"}', values: "0+9x60"}
      - {series: 'sglang:terrace_loads_plain_total{job="engines", instance="rank", tp_rank="1"}', values: "0+40x60"}
      - {series: 'sglang:terrace_loads_by_layer_total{job="engines", instance="rank", tp_rank="1"}', values: "0+20x60"}
    alert_rule_test:
      - {alertname: TerraceEngineLoadsLate, eval_time: 5m}
      - alertname: TerraceEngineLoadsLate
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, job: engines, instance: late}
            exp_annotations: {summary: "25% of the loads of the engine late are late."}
          - exp_labels: {severity: warning, job: engines, instance: rank}
            exp_annotations: {summary: "15% of the loads of the engine rank are late."}
