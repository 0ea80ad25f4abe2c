# Evict one pod at a time, so that two of three replicas keep a quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvstore
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: { app.kubernetes.io/name: kvstore }
