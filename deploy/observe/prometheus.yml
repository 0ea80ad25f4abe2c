# Scrapes the nodes of docker-compose.yml, and evaluates the rules in alerts.yml.
#
# Secured nodes (deploy/secure.yml) require HTTPS and the token of a user with the `observer` role:
#
#   scheme: https
#   tls_config: { ca_file: /run/kvstore/ca.crt }
#   authorization: { credentials_file: /run/kvstore/token }

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: kvstore
    metrics_path: /actuator/prometheus
    static_configs:
      - targets: [kv-store-node1:8080, kv-store-node2:8080, kv-store-node3:8080]
