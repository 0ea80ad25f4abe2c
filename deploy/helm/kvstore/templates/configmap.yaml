{{- $name := include "kvstore.name" . -}}
# The controller adds the key `initial-state: existing` once a pod has been ready. Upgrades and rollbacks keep that key.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-state
  {{- include "kvstore.metadata" . | nindent 2 }}
