# Configuration for all pods. To list all settings: kubectl exec kvstore-0 -- kvstore config
logging: { format: json }
kvstore:
  cluster:
    # Additional pods join through the initial members.
    join: [kvstore-0.kvstore-peers:9090, kvstore-1.kvstore-peers:9090, kvstore-2.kvstore-peers:9090]
    secret-file: /run/kvstore/secret
    # A pod that lost its volume rejoins automatically and copies the data from its peers.
    renew: auto
---
# The first three pods bootstrap the cluster. Each pod's active profile is its own name.
spring.config.activate.on-profile: kvstore-0 | kvstore-1 | kvstore-2
kvstore:
  cluster:
    join: []
    members:
      - kvstore-0=kvstore-0.kvstore-peers:9090
      - kvstore-1=kvstore-1.kvstore-peers:9090
      - kvstore-2=kvstore-2.kvstore-peers:9090
---
# Once the cluster exists, an empty pod only joins. After a recovery, any pod may be the only member.
spring.config.activate.on-profile: existing
kvstore:
  cluster:
    initial-state: existing
    join: [kvstore:9090, kvstore-0.kvstore-peers:9090, kvstore-1.kvstore-peers:9090, kvstore-2.kvstore-peers:9090]
