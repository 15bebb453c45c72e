# Two sites to try out on one machine: three controllers and a store each, nodes with emulated GPUs, and Prometheus.
#
#   BUILT=target/debug deploy/package.sh image prometheus    # both images, once, after `cargo build`
#   docker-compose -f deploy/compose.yaml up -d              # or `docker compose`; returns when jobs can run
#   docker-compose -f deploy/compose.yaml exec shell sh      # `federation site ls`, `federation job run …`
#   deploy/compose/link cut                                  # and `deploy/compose/link mend`
#   docker-compose -f deploy/compose.yaml down -v            # and all of it is gone
#
# Prometheus is at http://localhost:9090.
version: "3.8"

x-spillway: &spillway
  image: spillway
  init: true
  # Jobs end with their container: an agent that is interrupted gives them time to save.
  stop_signal: SIGINT
  environment: {SPILLWAY_CONFIG: /data/config.toml, SPILLWAY_CONTEXT: berlin}
  volumes: ["data:/data", "./compose:/compose:ro", "../specs/examples:/examples:ro"]

services:
  berlin-1: {<<: *spillway, command: /compose/controller berlin 1, networks: [berlin, link]}
  berlin-2: {<<: *spillway, command: /compose/controller berlin 2, networks: [berlin, link]}
  berlin-3: {<<: *spillway, command: /compose/controller berlin 3, networks: [berlin, link]}
  berlin-store: {<<: *spillway, command: /compose/store berlin, networks: [berlin, link]}
  b1: {<<: *spillway, command: /compose/agent berlin b1, networks: [berlin]}

  giga-1: {<<: *spillway, command: /compose/controller giga 1, networks: [giga, link]}
  giga-2: {<<: *spillway, command: /compose/controller giga 2, networks: [giga, link]}
  giga-3: {<<: *spillway, command: /compose/controller giga 3, networks: [giga, link]}
  giga-store: {<<: *spillway, command: /compose/store giga, networks: [giga, link]}
  g1: {<<: *spillway, command: /compose/agent giga g1, networks: [giga]}
  g2: {<<: *spillway, command: /compose/agent giga g2, networks: [giga]}

  join: {<<: *spillway, command: /compose/join, networks: [berlin, giga]}
  shell:
    <<: *spillway
    command: sleep infinity
    networks: [berlin, giga]
    depends_on: {join: {condition: service_completed_successfully}}

  prometheus:
    image: spillway-prometheus
    command: --config.file=/etc/spillway/prometheus.yml --storage.tsdb.path=/tmp/prometheus
    volumes:
      - ./compose/prometheus.yml:/etc/spillway/prometheus.yml:ro
      - ./prometheus/spillway.rules.yml:/etc/spillway/spillway.rules.yml:ro
    ports: ["127.0.0.1:9090:9090"]
    networks: [berlin, giga]

networks:
  berlin:
  giga:
  # The only way from one site to the other.
  link:

volumes:
  data:
