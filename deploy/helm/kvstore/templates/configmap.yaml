{{- $name := include "kvstore.name" . -}}
# The controller adds the key `initial-state: existing` once a pod has been ready. Upgrades and rollbacks keep that key.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-state
  {{- include "kvstore.metadata" . | nindent 2 }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $isUpdating := ne (dig "status" "currentRevision" "" $live) (dig "status" "updateRevision" "" $live) }}
{{- if or $isUpdating (dig "spec" "template" "metadata" "annotations" "checksum/config" "" $live) }}
{{- $old := lookup "v1" "ConfigMap" .Release.Namespace $name }}
{{- if hasPrefix (print .Chart.Name "-") (dig "metadata" "labels" "helm.sh/chart" "" $old) }}
---
# The pods of chart 0.5.0 mount this ConfigMap, so it stays unchanged while any of them may restart.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  {{- include "kvstore.metadata" . | nindent 2 }}
data: {{ toJson $old.data }}
{{- end }}
{{- end }}
