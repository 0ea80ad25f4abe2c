# Headless service that gives each pod a stable DNS name. It includes pods that are not ready, because
# the initial members must reach each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvstore.name" . }}-peers
  {{- include "kvstore.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "kvstore.selector" . | nindent 4 }}
  ports:
    - { name: grpc, port: 9090, targetPort: grpc{{ if .Values.tls.enabled }}, appProtocol: https{{ end }} }
---
# Client service, which routes to any ready pod.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvstore.name" . }}
  {{- include "kvstore.metadata" . | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "kvstore.selector" . | nindent 4 }}
  ports:
    - { name: http, port: 8080, targetPort: http, appProtocol: {{ include "kvstore.scheme" . }} }
    - { name: grpc, port: 9090, targetPort: grpc, appProtocol: {{ ternary "https" "kubernetes.io/h2c" .Values.tls.enabled }} }
    {{- if .Values.etcd.enabled }}
    - { name: etcd, port: 2379, targetPort: etcd{{ if .Values.tls.enabled }}, appProtocol: https{{ end }} }
    {{- end }}
