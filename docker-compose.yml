# Three nodes that replicate to each other, and nginx in front of them: docker-compose up -d --build
#
#   HTTP (REST, gRPC-Web, actuator)   http://127.0.0.1:8080
#   gRPC                              127.0.0.1:9090
#   logs                              docker-compose logs kv-store-node1
#   remove it, all data included      docker-compose down --volumes
#
# Every node takes every request, so clients need to know nobody but nginx. Works with docker-compose 1.29 and with `docker compose`.
#
# Who may do what: these nodes are open. Whoever reaches the published ports may read and write everything, hence
# 127.0.0.1. Peers prove to each other that they know the secret of the cluster (below); clients do not have it. deploy/secure.yml adds
# TLS and users.
#
# What may be set in the environment or in .env:
#
#   KV_STORE_IMAGE        image of the nodes, built from this directory when it is not there (kvstore)
#   KV_STORE_SECRET_DIR   own directory with a file `cluster-secret`, readable for uid 10001, instead of a made-up secret
#   KV_STORE_PUBLISH      address that the ports are published on (127.0.0.1)
#   KV_STORE_NETWORK      first three parts of the addresses inside, if the default meets a network of yours (172.30.57)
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
  # Backups into a bucket stage up to 800 MB in /tmp. So each node has a volume there, not memory.
  tmpfs: []
  init: true
  restart: unless-stopped
  # Memtables, cache and requests follow from it; a node works with 256m.
  mem_limit: 2g
  pids_limit: 1024
  # kvstore.http2.connections-max (10,000), and the files of the engine.
  ulimits: { nofile: 16384 }
  # kvstore.shutdown.timeout (20s), and time to hand over and to flush.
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

services:
  # Runs once before the nodes: makes up the secret that they share, so that none stands in a file that everyone has. It stays
  # in its volume; a directory of your own (KV_STORE_SECRET_DIR) takes its place, and a secret that is there is left alone.
  kv-store-secret:
    <<: *hardened
    image: ${KV_STORE_IMAGE:-kvstore}
    build: .
    network_mode: none
    volumes: ["${KV_STORE_SECRET_DIR:-cluster-secret}:/run/kvstore"]
    working_dir: /run/kvstore
    healthcheck: { disable: true }
    entrypoint: [/bin/sh, -euc]
    command:
      - |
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
    # nginx looks names up once, when it starts, and does not start with one that is unknown, as the name of a stopped container
    # is. With fixed addresses it starts beside a node that is down, and finds it again.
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
