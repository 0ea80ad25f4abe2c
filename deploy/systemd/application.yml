# Example node configuration for /etc/kvstore/application.yml. `kvstore config` lists all settings.
#
# kvstore.service sets the data and backup directories.
server:
  address: 127.0.0.1     # 0.0.0.0 accepts other machines, and needs kvstore.security.dir
  port: 8080             # HTTP: REST, gRPC-Web, health, metrics

logging:
  level: info

kvstore:
  grpc:
    port: 9090
  # memory: 8GB           # default: 2GB, or the available memory if less; more enlarges the cache

  # TLS and authentication, with a directory from `kvstore cert create`; see docs/security.md.
  # security: { dir: /etc/kvstore/security }

  # For a three-node cluster, set the node id, the address at which peers reach this node, and the
  # initial members.
  # node: { id: n1, host: 10.0.0.1 }
  # cluster:
  #   members: [n1=10.0.0.1:9090, n2=10.0.0.2:9090, n3=10.0.0.3:9090]
