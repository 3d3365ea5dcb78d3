# Recording and alert rules. docs/operate/monitor.md says what to do about each alert. The job of the nodes
# must be "terrace", that of the controllers "terrace-controller", and that of the index services
# "terrace-index" (deploy/prometheus/prometheus.yml). The jobs of the engines may have any names.
groups:
  - name: terrace-recorded
    rules:
      - record: job:terrace_token_hits:ratio_rate10m
        expr: >-
          sum by (job) (rate(terrace_server_requested_tokens_total{result="found"}[10m]))
          / (sum by (job) (rate(terrace_server_requested_tokens_total[10m])) > 0)
      - record: job_tenant:terrace_token_hits:ratio_rate10m
        expr: >-
          sum by (job, tenant) (rate(terrace_server_requested_tokens_total{result="found"}[10m]))
          / (sum by (job, tenant) (rate(terrace_server_requested_tokens_total[10m])) > 0)
      - record: job_tier:terrace_served_bytes:rate10m
        expr: sum by (job, tier) (rate(terrace_server_served_bytes_total[10m]))
      # Seconds that one load saves an engine, on average. Below 0, loading takes longer than computing.
      - record: job:terrace_saved_seconds:mean10m
        expr: >-
          (sum by (job) (rate(terrace_server_saved_computation_seconds_total[10m]))
          - sum by (job) (rate(terrace_server_load_wait_seconds_total[10m])))
          / (sum by (job) (rate(terrace_server_loads_total[10m])) > 0)

  - name: terrace-alerts
    rules:
      - alert: TerraceNodeDown
        expr: up{job="terrace"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer; its objects are missed."
      - alert: TerraceHitRatioHalved
        expr: >-
          job:terrace_token_hits:ratio_rate10m
          < 0.5 * (job:terrace_token_hits:ratio_rate10m offset 1w)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The cache has {{ $value | humanizePercentage }} of the tokens; a week ago it had twice as many."
      - alert: TerraceHitsDropped
        expr: >-
          job:terrace_token_hits:ratio_rate10m
          < 0.5 * avg_over_time(job:terrace_token_hits:ratio_rate10m[3h] offset 10m)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Engines find {{ $value | humanizePercentage }} of their tokens, less than half of what they found in the last hours."
      - alert: TerraceSlowerThanComputing
        expr: job:terrace_saved_seconds:mean10m < 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Loading takes longer than computing: a load saves {{ $value | humanizeDuration }}."
      - alert: TerracePutsRefused
        expr: >-
          sum by (job, instance, reason)
          (rate(terrace_storage_puts_refused_total{reason=~"space|quota|in_flight|device|device_failed"}[10m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanize }} puts per second: {{ $labels.reason }}."
      - alert: TerraceOverloaded
        expr: sum by (job, instance) (rate(terrace_server_overload_refusals_total[10m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanize }} requests per second."
      - alert: TerraceLoadsFail
        expr: >-
          sum by (job, instance) (rate(terrace_server_fetch_misses_total{reason!~"NOT_FOUND|CANCELLED"}[10m]))
          > 0.01 * sum by (job, instance) (rate(terrace_server_fetch_hits_total[10m]))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has objects that it does not deliver in time or whole."
      - alert: TerraceNodeSlow
        expr: max_over_time(terrace_server_slow_links[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Clients avoid {{ $labels.instance }}, because its loads are late."
      - alert: TerraceLoadsDelayed
        expr: >-
          max_over_time(terrace_server_problem{kind=~"tenant_limit|slow_nvme|slow_shared_tier"}[5m]) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is late for a cause other than its link: {{ $labels.kind }}."
      - alert: TerraceSavesFail
        expr: >-
          max_over_time(terrace_server_problem{kind=~"late_saves|refused_saves|nvme_fails|shared_tier_fails"}[5m]) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not keep what engines save: {{ $labels.kind }}."
      - alert: TerraceNearLimit
        expr: terrace_server_problem{kind="near_limit"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is near its limit of sessions, namespaces or pinned bytes."
      - alert: TerraceIndexLogRepaired
        expr: terrace_server_problem{kind="index_repaired"} == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has repaired a damaged log in its data directory."
      - alert: TerraceErasingDelayed
        expr: terrace_server_problem{kind=~"purges_delayed|old_mappings"} == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not finished a purge or a revocation: {{ $labels.kind }}."
      - alert: TerraceConfigurationsDiffer
        expr: >-
          max by (job, setting) (terrace_server_setting_digest > 0)
          != min by (job, setting) (terrace_server_setting_digest > 0)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The nodes of {{ $labels.job }} differ in {{ $labels.setting }}."
      - alert: TerraceDamagedLoads
        expr: increase(terrace_server_damaged_loads_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Clients got damaged bytes from {{ $labels.instance }}, and did not use them."
      - alert: TerraceNvmeTooSlow
        expr: rate(terrace_storage_evictions_undemoted_total[10m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} loses {{ $value | humanize }} objects per second before NVMe has them."
      - alert: TerraceDeviceFails
        expr: terrace_storage_device_health{health=~"slow|fenced|missing"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.path }} of {{ $labels.instance }} is {{ $labels.health }}."
      # Drives for mixed use are rated for 3, and those for reading for 1: set your own rating.
      - alert: TerraceDriveWears
        expr: >
          increase(terrace_storage_device_written_bytes_total[1d])
            / (terrace_storage_device_capacity_bytes > 0) > 3
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.path }} of {{ $labels.instance }} gets {{ $value | humanize }} drive writes a day."
      - alert: TerraceDamagedData
        expr: increase(terrace_storage_quarantined_objects_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} removed damaged objects."
      - alert: TerraceSharedTierFenced
        expr: terrace_storage_shared_fenced == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not use the shared tier, because it does not answer."
      - alert: TerraceControllerSilent
        expr: terrace_server_controller_silent == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} learns alone, because no controller answers."
      - alert: TerraceLruOrder
        expr: terrace_storage_lru_order == 1
        for: 6h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} has evicted in LRU order for hours, because what it learned misleads."
      - alert: TerraceNoSweeper
        expr: >-
          max by (job) (terrace_storage_shared_sweeper) == 0
          and max by (job) (terrace_storage_capacity_bytes{tier="shared"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "No node of {{ $labels.job }} sweeps the shared tier, so it will fill up."

  # Each rank of SGLang counts the same requests, so its highest rank stands for all.
  - name: terrace-engines
    rules:
      # With more than 64 nodes, a client connects only to those that it needs. A busy one then
      # reaches at least two. Dead nodes have their own alert, and an idle engine has old gauges.
      - alert: TerraceEngineCutOff
        expr: >-
          max by (job, instance) (
            ((vllm:terrace_nodes_known or sglang:terrace_nodes_known) <= 64)
              - (vllm:terrace_nodes_up or sglang:terrace_nodes_up)
            or (vllm:terrace_nodes_known or sglang:terrace_nodes_known)
              - ((vllm:terrace_nodes_up or sglang:terrace_nodes_up) < 2)
          ) > scalar(count(up{job="terrace"} == 0) or vector(0))
          and on (job, instance)
          (rate(vllm:terrace_lookups_total[5m]) or rate(sglang:terrace_lookups_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The engine {{ $labels.instance }} does not reach {{ $value }} of its nodes, and misses their prompts."
      # A few late loads are no fault, however few loads an engine has.
      - alert: TerraceEngineLoadsLate
        expr: >-
          (sum by (job, instance) (
            increase(vllm:terrace_loads_late_total[10m])
            or max without (tp_rank) (increase(sglang:terrace_loads_late_total[10m]))
          ) >= 5)
          / sum by (job, instance) (
            increase(vllm:terrace_loads_plain_total[10m])
              + increase(vllm:terrace_loads_by_layer_total[10m])
              + increase(vllm:terrace_loads_with_jump_total[10m])
            or max without (tp_rank) (
              increase(sglang:terrace_loads_plain_total[10m])
                + increase(sglang:terrace_loads_by_layer_total[10m]))
          ) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the loads of the engine {{ $labels.instance }} are late."

  - name: terrace-cluster
    rules:
      # Only the leader reports members. Without `instance`, an alert outlasts a change of the leader.
      - alert: TerraceNodeSuspect
        expr: max by (job, node) (terrace_controller_member_state{state="suspect"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The controller does not hear from {{ $labels.node }}, so it gets no new prompts."
      # A node that an operator drained and removed was not suspect before.
      - alert: TerraceNodeGone
        expr: >-
          max by (job, node) (terrace_controller_member_state{state="gone"}) == 1
          and max by (job, node) (max_over_time(terrace_controller_member_state{state="suspect"}[6h])) == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} was silent and has left the cluster."
      - alert: TerraceNodeDrainsForHours
        expr: max by (job, node) (terrace_controller_member_state{state="draining"}) == 1
        for: 3h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.node }} has been draining for hours, and gets no new prompts."
      - alert: TerraceHeartbeatsFail
        expr: terrace_cluster_controller_silent == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "No leader answers {{ $labels.instance }}; it keeps its last cluster view."
      - alert: TerraceControllerDown
        expr: up{job="terrace-controller"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The controller {{ $labels.instance }} does not answer."
      - alert: TerraceNoLeader
        expr: >-
          max by (job) (terrace_controller_leads) == 0
          or max by (job) (up{job="terrace-controller"}) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No controller of {{ $labels.job }} leads, so no node can join or leave."
      - alert: TerraceControllerCutOff
        expr: terrace_controller_cut_off == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not hear from most members, and leaves their states as they are."
      - alert: TerraceControllerStoreFails
        expr: rate(terrace_controller_store_failures_total[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write to its directory or etcd."
      - alert: TerraceCertificateExpires
        expr: >-
          (terrace_server_tls_certificate_expiry_timestamp_seconds
          or terrace_controller_tls_certificate_expiry_timestamp_seconds
          or terrace_vectors_tls_certificate_expiry_timestamp_seconds) - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} has {{ $value | humanizeDuration }} left."
      - alert: TerraceCredentialsRefused
        expr: >-
          terrace_server_credentials_refused == 1 or terrace_controller_credentials_refused == 1
          or terrace_vectors_credentials_refused == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use its new {{ $labels.file }} file, and keeps the old one."
      - alert: TerraceIndexDown
        expr: up{job="terrace-index"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The index service {{ $labels.instance }} does not answer, so its scopes miss."
      - alert: TerraceIndexCannotWrite
        expr: terrace_vectors_write_failing == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The index service {{ $labels.instance }} cannot write its files, and takes no new entries."
