{{- if .Values.tls.certManager.issuerRef }}
{{- $name := include "kvstore.name" . -}}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  {{- include "kvstore.metadata" . | nindent 2 }}
spec:
  secretName: {{ include "kvstore.tlsSecret" . }}
  issuerRef: {{ toJson .Values.tls.certManager.issuerRef }}
  usages: [digital signature, server auth]
  privateKey: { algorithm: ECDSA, rotationPolicy: Always }
  dnsNames:
    - "*.{{ include "kvstore.peerDomain" . }}"
    - {{ $name }}
    - {{ $name }}.{{ .Release.Namespace }}
    - {{ $name }}.{{ .Release.Namespace }}.svc
    - {{ $name }}.{{ .Release.Namespace }}.svc.cluster.local
    {{- range .Values.tls.certManager.extraDnsNames }}
    - {{ quote . }}
    {{- end }}
  # For commands that run inside a pod.
  ipAddresses: [127.0.0.1]
{{- end }}
