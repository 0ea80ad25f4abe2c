# Provisions the kvstore dashboard.
apiVersion: 1
providers:
  - { name: kvstore, type: file, options: { path: /etc/grafana/boards } }
