# Example node configuration for /etc/kvstore/application.yml. `kvstore config` lists all settings.
#
# kvstore.service sets the data and backup directories. Unless kvstore.security.dir is set, anyone
# who can reach the node has full access; see docs/security.md.
server:
  address: 127.0.0.1     # use 0.0.0.0 to accept clients and peers on other machines
  port: 8080             # HTTP: REST, gRPC-Web, health, metrics

logging:
  level: info

kvstore:
  grpc:
    port: 9090
  # memory: 8GB           # default: 2GB, or the available memory if less; more enlarges the cache

  # For a three-node cluster, set the node id, the address at which peers reach this node, the initial
  # members, and a shared secret (head -c 32 /dev/urandom | base64 >/etc/kvstore/cluster-secret).
  # node: { id: n1, host: 10.0.0.1 }
  # cluster:
  #   members: [n1=10.0.0.1:9090, n2=10.0.0.2:9090, n3=10.0.0.3:9090]
  #   secret-file: /etc/kvstore/cluster-secret
