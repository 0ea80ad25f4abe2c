# Overlay for docker-compose.yml that adds Prometheus and Grafana. Run it from the repository root:
#
#   docker-compose -f docker-compose.yml -f deploy/observe/compose.yml up -d --build
#
#   dashboard      http://127.0.0.1:3000
#   alerts         http://127.0.0.1:9091/alerts
#
# Neither requires a login, so both are published on 127.0.0.1. With deploy/secure.yml, add a token to prometheus.yml.
#
# Variables that you can set in the environment or in .env:
#
#   PROMETHEUS_IMAGE   prom/prometheus:v3.5.0
#   GRAFANA_IMAGE      grafana/grafana:12.1.1

x-hardened: &hardened
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]
  restart: unless-stopped
  mem_limit: 512m
  pids_limit: 256
  logging: { driver: json-file, options: { max-size: 10m, max-file: "3" } }

services:
  prometheus:
    <<: *hardened
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    container_name: kv-store-prometheus
    command: [--config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/prometheus, --storage.tsdb.retention.time=15d]
    ports: ["127.0.0.1:9091:9090"]
    volumes:
      - ./deploy/observe/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./deploy/observe/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus-data:/prometheus
    networks: [kv-store]

  grafana:
    <<: *hardened
    image: ${GRAFANA_IMAGE:-grafana/grafana:12.1.1}
    container_name: kv-store-grafana
    # Grafana is provisioned from the files below, so it needs no persistent storage.
    tmpfs: ["/tmp:size=64m,mode=1777", "/var/lib/grafana:size=256m,mode=1777"]
    environment:
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/boards/kvstore.json
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./deploy/observe/grafana/sources.yml:/etc/grafana/provisioning/datasources/kvstore.yml:ro
      - ./deploy/observe/grafana/boards.yml:/etc/grafana/provisioning/dashboards/kvstore.yml:ro
      - ./deploy/observe/grafana/kvstore.json:/etc/grafana/boards/kvstore.json:ro
    networks: [kv-store]
    depends_on: [prometheus]

volumes:
  prometheus-data:
