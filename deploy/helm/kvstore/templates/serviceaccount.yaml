apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "kvstore.name" . }}
  {{- include "kvstore.metadata" . | nindent 2 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
