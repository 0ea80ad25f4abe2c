# A three-node cluster behind nginx. Start it with: docker-compose up -d --build
#
#   HTTP (REST, gRPC-Web, actuator)   http://127.0.0.1:8080
#   gRPC                              127.0.0.1:9090
#   logs                              docker-compose logs kv-store-node1
#   remove the cluster and its data   docker-compose down --volumes
#
# Every node accepts every request, so clients connect only to nginx. Works with docker-compose 1.29 and `docker compose`.
#
# Client authentication is off: anyone who can reach the published ports can read and write all keys, so the ports
# are published on 127.0.0.1. Nodes authenticate each other with the cluster secret. deploy/secure.yml adds TLS and users.
# To publish the ports on another address, add that file, or else set KVSTORE_CLUSTER_INSECURE=true.
#
# Variables that you can set in the environment or in .env (defaults in parentheses):
#
#   KV_STORE_IMAGE        node image, built from this directory if it does not exist (kvstore)
#   KV_STORE_SECRET_DIR   directory with your own `cluster-secret` file, readable by uid 10001 (a generated secret)
#   KV_STORE_PUBLISH      address on which the ports are published (127.0.0.1)
#   KV_STORE_NETWORK      first three octets of the internal subnet; change it if it overlaps another network (172.30.57)
#   NGINX_IMAGE           nginx:1.28

x-hardened: &hardened
  read_only: true
  tmpfs: ["/tmp:size=64m,mode=1777"]
  cap_drop: [ALL]
  security_opt: [no-new-privileges]
  logging: { driver: json-file, options: { max-size: 10m, max-file: "3" } }

x-node: &node
  <<: *hardened
  image: ${KV_STORE_IMAGE:-kvstore}
  # Backups to object storage stage up to 800 MB in /tmp, so each node mounts a volume there instead of tmpfs.
  tmpfs: []
  init: true
  restart: unless-stopped
  # The node sizes its memtables, cache and request budget from this limit. 256m is enough to run.
  mem_limit: 2g
  pids_limit: 1024
  # Covers kvstore.http2.connections-max (10,000) plus the storage engine's files.
  ulimits: { nofile: 16384 }
  # Must exceed kvstore.shutdown.timeout (20s).
  stop_grace_period: 40s
  depends_on:
    kv-store-secret: { condition: service_completed_successfully }
  healthcheck:
    test: [CMD, kvstore, health, --timeout, 3s]
    interval: 5s
    timeout: 5s
    retries: 3
    start_period: 60s

x-environment: &environment
  KVSTORE_CLUSTER_MEMBERS: node1=kv-store-node1:9090,node2=kv-store-node2:9090,node3=kv-store-node3:9090
  KVSTORE_CLUSTER_SECRETFILE: /run/kvstore/cluster-secret
  # The nodes serve nginx without authentication, on a network of their own.
  KVSTORE_CLUSTER_INSECURE: "true"

services:
  # Runs before the nodes and generates the cluster secret, so that no secret is checked in. The secret is stored in a
  # volume, or in KV_STORE_SECRET_DIR if set. An existing secret is never overwritten.
  # It also checks the published address, which the nodes cannot see.
  kv-store-secret:
    <<: *hardened
    image: ${KV_STORE_IMAGE:-kvstore}
    build: .
    network_mode: none
    volumes: ["${KV_STORE_SECRET_DIR:-cluster-secret}:/run/kvstore"]
    working_dir: /run/kvstore
    healthcheck: { disable: true }
    environment:
      PUBLISH: ${KV_STORE_PUBLISH:-127.0.0.1}
      INSECURE: ${KVSTORE_CLUSTER_INSECURE:-false}
    entrypoint: [/bin/sh, -euc]
    command:
      - |
        case "$$INSECURE $$PUBLISH" in
          "true "* | *" 127."* | *" ::1" | *" [::1]") ;;
          *)
            echo "KV_STORE_PUBLISH is $$PUBLISH, so other hosts would have full access without authentication;" \
              "add deploy/secure.yml, or, on a network that you trust, set KVSTORE_CLUSTER_INSECURE=true" >&2
            exit 1
        esac
        test ! -s cluster-secret || exit 0
        umask 077
        head -c 32 /dev/urandom | base64 >made-up
        mv made-up cluster-secret

  kv-store-node1:
    <<: *node
    container_name: kv-store-node1
    environment: { <<: *environment, NODE_ID: node1, NODE_HOST: kv-store-node1 }
    volumes:
      - node1-data:/data
      - node1-tmp:/tmp
      - ${KV_STORE_SECRET_DIR:-cluster-secret}:/run/kvstore:ro
    networks: { kv-store: { ipv4_address: "${KV_STORE_NETWORK:-172.30.57}.11" } }

  kv-store-node2:
    <<: *node
    container_name: kv-store-node2
    environment: { <<: *environment, NODE_ID: node2, NODE_HOST: kv-store-node2 }
    volumes:
      - node2-data:/data
      - node2-tmp:/tmp
      - ${KV_STORE_SECRET_DIR:-cluster-secret}:/run/kvstore:ro
    networks: { kv-store: { ipv4_address: "${KV_STORE_NETWORK:-172.30.57}.12" } }

  kv-store-node3:
    <<: *node
    container_name: kv-store-node3
    environment: { <<: *environment, NODE_ID: node3, NODE_HOST: kv-store-node3 }
    volumes:
      - node3-data:/data
      - node3-tmp:/tmp
      - ${KV_STORE_SECRET_DIR:-cluster-secret}:/run/kvstore:ro
    networks: { kv-store: { ipv4_address: "${KV_STORE_NETWORK:-172.30.57}.13" } }

  nginx:
    <<: *hardened
    image: ${NGINX_IMAGE:-nginx:1.28}
    container_name: kv-store-nginx
    command: [nginx, -e, stderr, -g, daemon off;]
    user: "101:101"
    restart: unless-stopped
    mem_limit: 512m
    pids_limit: 64
    ulimits: { nofile: 16384 }
    stop_grace_period: 40s
    stop_signal: SIGQUIT
    ports:
      - "${KV_STORE_PUBLISH:-127.0.0.1}:8080:8080"
      - "${KV_STORE_PUBLISH:-127.0.0.1}:9090:9090"
    volumes: ["./deploy/nginx/nginx.conf:/etc/nginx/nginx.conf:ro"]
    networks: { kv-store: { ipv4_address: "${KV_STORE_NETWORK:-172.30.57}.10" } }
    # nginx resolves names once at startup and fails on an unknown name, such as that of a stopped container. Fixed
    # addresses let it start while a node is down, and reconnect when the node returns.
    extra_hosts:
      - "kv-store-node1:${KV_STORE_NETWORK:-172.30.57}.11"
      - "kv-store-node2:${KV_STORE_NETWORK:-172.30.57}.12"
      - "kv-store-node3:${KV_STORE_NETWORK:-172.30.57}.13"
    depends_on:
      kv-store-node1: { condition: service_healthy }
      kv-store-node2: { condition: service_healthy }
      kv-store-node3: { condition: service_healthy }
    healthcheck:
      test: [CMD, curl, --fail, --silent, --max-time, "3", --output, /dev/null, "http://127.0.0.1:8080/actuator/health/readiness"]
      interval: 5s
      timeout: 5s
      retries: 3
      start_period: 30s

volumes:
  node1-data:
  node2-data:
  node3-data:
  node1-tmp:
  node2-tmp:
  node3-tmp:
  cluster-secret:

networks:
  kv-store:
    ipam: { config: [{ subnet: "${KV_STORE_NETWORK:-172.30.57}.0/24" }] }
