# As deploy/prometheus/prometheus.yml, with the names that compose gives the services.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files:
- terrace.rules.yml
scrape_configs:
- job_name: terrace
  static_configs:
  - targets: ["terrace:7412", "terrace-2:7412", "terrace-3:7412"]
- job_name: terrace-controller
  static_configs:
  - targets: ["controller:7414"]
- job_name: engines  # add the HTTP ports of vLLM, and of SGLang with --enable-metrics
  static_configs:
  - targets: []
