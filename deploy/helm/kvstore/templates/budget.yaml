# Evict one pod at a time, so that two of three replicas keep a quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "kvstore.name" . }}
  {{- include "kvstore.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "kvstore.selector" . | nindent 6 }}
