# An example: Prometheus reads the metrics of nodes, a controller and engines, and evaluates the rules.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files:
  - terrace.rules.yml
scrape_configs:
  - job_name: terrace  # the rules need the names of the jobs
    static_configs:
      - targets: ["10.0.0.1:7412", "10.0.0.2:7412"]
  - job_name: terrace-controller
    static_configs:
      - targets: ["10.0.0.9:7414"]
  - job_name: terrace-index  # if you run index services
    static_configs:
      - targets: ["10.0.0.1:7417"]
  - job_name: engines  # any name. The HTTP ports of vLLM, and of SGLang with --enable-metrics
    static_configs:
      - targets: ["10.0.0.1:8000", "10.0.0.2:30000"]
