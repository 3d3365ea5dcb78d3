# Three nodes, a controller, Prometheus and Grafana, for a first look. Build the packages first
# (docs/operate/install.md):
#   cd deploy/compose && docker compose up --build
#   terrace --node 127.0.0.1:7410 node status
# Clients run on this machine, so each node advertises the port that it publishes there. A data port
# must have the same number inside and outside, because the node tells it to its clients.
version: "3.8"
x-node: &node
  image: terrace
  read_only: true
  cap_drop: [ALL]
  security_opt:
  - no-new-privileges:true
  - seccomp:../container/seccomp.json  # the default profile and io_uring
  ulimits:
    memlock: -1  # DRAM is locked
  stop_grace_period: 120s
  restart: on-failure
  depends_on: [controller]
services:
  controller:
    image: terrace
    build:
      context: ../../build/release/packages
      dockerfile: ../../../deploy/container/Containerfile
    entrypoint: [terrace-controller]
    environment:
      TERRACE_CONTROLLER_DEV: "true"  # no token: for a first look only
      TERRACE_CONTROLLER_LISTEN_HOST: 0.0.0.0
      TERRACE_CONTROLLER_ADVERTISE: controller
      TERRACE_CONTROLLER_DATA_DIRECTORY: /var/lib/terrace
    ports:
    - 127.0.0.1:7413:7413
    volumes:
    - controller:/var/lib/terrace
    healthcheck:
      disable: true  # that of the image asks a node
    read_only: true
    cap_drop: [ALL]
    security_opt:
    - no-new-privileges:true
    restart: on-failure
  terrace:
    <<: *node
    environment:
      TERRACED_NODE_ID: terrace
      TERRACED_ADVERTISE: 127.0.0.1:7410
      TERRACED_DATA_PORT: "7411"
    ports:
    - 127.0.0.1:7410:7410
    - 127.0.0.1:7411:7411
    volumes:
    - ./node.toml:/etc/terrace/node.toml:ro
    - terrace:/var/lib/terrace
  terrace-2:
    <<: *node
    environment:
      TERRACED_NODE_ID: terrace-2
      TERRACED_ADVERTISE: 127.0.0.1:7420
      TERRACED_DATA_PORT: "7421"
    ports:
    - 127.0.0.1:7420:7410
    - 127.0.0.1:7421:7421
    volumes:
    - ./node.toml:/etc/terrace/node.toml:ro
    - terrace-2:/var/lib/terrace
  terrace-3:
    <<: *node
    environment:
      TERRACED_NODE_ID: terrace-3
      TERRACED_ADVERTISE: 127.0.0.1:7430
      TERRACED_DATA_PORT: "7431"
    ports:
    - 127.0.0.1:7430:7410
    - 127.0.0.1:7431:7431
    volumes:
    - ./node.toml:/etc/terrace/node.toml:ro
    - terrace-3:/var/lib/terrace
  prometheus:
    image: docker.io/prom/prometheus:v2.53.0
    ports:
    - 127.0.0.1:9090:9090
    volumes:
    - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
    - ../prometheus/terrace.rules.yml:/etc/prometheus/terrace.rules.yml:ro
  grafana:
    image: docker.io/grafana/grafana:11.1.0
    ports:
    - 127.0.0.1:3000:3000
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"  # reads only; the administrator is admin, password admin
    volumes:
    - ./grafana/datasource.yaml:/etc/grafana/provisioning/datasources/terrace.yaml:ro
    - ./grafana/dashboards.yaml:/etc/grafana/provisioning/dashboards/terrace.yaml:ro
    - ../grafana/dashboards:/var/lib/grafana/dashboards:ro
volumes:
  terrace:
  terrace-2:
  terrace-3:
  controller:
