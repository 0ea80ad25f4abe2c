{{- if and .Values.minReplicas (not (include "kvstore.hasController" .)) -}}
# Without the controller, this enforces the minimum number of pods. Scaling by metrics is disabled in both directions.
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ include "kvstore.name" . }}
  {{- include "kvstore.metadata" . | nindent 2 }}
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: StatefulSet, name: {{ include "kvstore.name" . }} }
  minReplicas: {{ .Values.minReplicas }}
  # Far above any real cluster, because the autoscaler would remove the pods beyond this number.
  maxReplicas: 100000
  behavior:
    scaleUp: { selectPolicy: Disabled }
    scaleDown: { selectPolicy: Disabled }
{{- end }}
