# Prometheus, with the files that "Monitoring" in docs/helm.md names.
apiVersion: v1
kind: Pod
metadata: { name: prometheus }
spec:
  securityContext: { runAsNonRoot: true, seccompProfile: { type: RuntimeDefault } }
  containers:
    - name: prometheus
      image: localhost/prometheus:1
      args: [--config.file=/config/prometheus.yml, --storage.tsdb.path=/tmp/data]
      resources: { requests: { cpu: 100m } }
      securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
      volumeMounts: [{ name: config, mountPath: /config }]
  volumes:
    - name: config
      projected:
        sources:
          - configMap: { name: kvstore-prometheus }
          - secret: { name: kvstore-metrics, optional: true }
          - secret: { name: kvstore-tls, optional: true, items: [{ key: ca.crt, path: ca.crt }] }
