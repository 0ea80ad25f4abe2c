# Overlay for docker-compose.yml that enables TLS and authentication. Run it from the repository root:
#
#   docker-compose -f docker-compose.yml -f deploy/secure.yml up -d --build
#
# The first start generates a CA and certificates. Each node's files are in a separate volume, and no node gets the CA key.
# nginx passes connections through, so TLS terminates at the nodes and nginx holds no keys or credentials. The ports can
# therefore be published on any address (KV_STORE_PUBLISH). docs/security.md shows how to create the first user.
#
# An additional variable that you can set in the environment or in .env:
#
#   KV_STORE_HOSTS   comma-separated host names and addresses that clients connect to (localhost)
#
# KV_STORE_SECRET_DIR is ignored.

services:
  # `run --rm kv-store-secret --renew` renews the certificates. The nodes reload them automatically.
  kv-store-secret:
    container_name: kv-store-certificates
    volumes:
      - certificates:/run/kvstore
      - node1-certificates:/run/kvstore/node1
      - node2-certificates:/run/kvstore/node2
      - node3-certificates:/run/kvstore/node3
    entrypoint: [kvstore, cert, create, --out, /run/kvstore]
    command:
      - node1=kv-store-node1,${KV_STORE_HOSTS:-localhost}
      - node2=kv-store-node2,${KV_STORE_HOSTS:-localhost}
      - node3=kv-store-node3,${KV_STORE_HOSTS:-localhost}

  kv-store-node1:
    environment: &secured { KVSTORE_SECURITY_DIR: /run/kvstore, KVSTORE_CLUSTER_INSECURE: "false" }
    volumes: ["node1-certificates:/run/kvstore:ro"]

  kv-store-node2:
    environment: *secured
    volumes: ["node2-certificates:/run/kvstore:ro"]

  kv-store-node3:
    environment: *secured
    volumes: ["node3-certificates:/run/kvstore:ro"]

  nginx:
    volumes: ["./deploy/nginx/secure.conf:/etc/nginx/nginx.conf:ro"]
    healthcheck:
      test: [CMD, curl, --insecure, --fail, --silent, --max-time, "3", --output, /dev/null, "https://127.0.0.1:8080/actuator/health/readiness"]

volumes:
  certificates:
  node1-certificates:
  node2-certificates:
  node3-certificates:
