{{- if include "kvstore.hasController" . }}
{{- $name := include "kvstore.name" . -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-controller
  {{- include "kvstore.metadata" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-controller
  {{- include "kvstore.metadata" . | nindent 2 }}
rules:
  - { apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}], verbs: [get] }
  - { apiGroups: [apps], resources: [statefulsets/scale], resourceNames: [{{ $name }}], verbs: [patch] }
  - { apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-state], verbs: [get, patch] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-controller
  {{- include "kvstore.metadata" . | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-controller }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}-controller, namespace: {{ quote .Release.Namespace }} }
---
# Raises the number of pods to minReplicas, and records that the cluster exists.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-controller
  {{- include "kvstore.metadata" . | nindent 2 }}
spec:
  # A pod with the previous minimum must not undo a scale-down.
  strategy: { type: Recreate }
  selector:
    matchLabels:
      app.kubernetes.io/name: kvstore-controller
      app.kubernetes.io/instance: {{ quote .Release.Name }}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kvstore-controller
        app.kubernetes.io/instance: {{ quote .Release.Name }}
    spec:
      serviceAccountName: {{ $name }}-controller
      {{- include "kvstore.helperPod" . | nindent 6 }}
      containers:
        - name: controller
          {{- include "kvstore.container" . | nindent 10 }}
          args: [kubernetes-controller, {{ $name }}, --min-replicas={{ .Values.minReplicas }}]
          resources:
            requests: { cpu: 10m, memory: 32Mi }
            limits: { cpu: 200m, memory: 128Mi }
{{- end }}
