{{/* No value overrides the name, because a renamed StatefulSet would start with new, empty volumes. */}}
{{- define "kvstore.name" -}}
{{ .Release.Name }}{{ if not (contains "kvstore" .Release.Name) }}-kvstore{{ end }}
{{- end }}

{{/* The DNS domain of the pods. It includes the namespace, because a wildcard certificate needs at least two labels. */}}
{{- define "kvstore.peerDomain" -}}
{{ include "kvstore.name" . }}-peers.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "kvstore.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{- define "kvstore.clusterSecret" -}}
{{ .Values.clusterSecret | default (printf "%s-cluster" (include "kvstore.name" .)) | quote }}
{{- end }}

{{- define "kvstore.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" (include "kvstore.name" .)) | quote }}
{{- end }}

{{- define "kvstore.selector" -}}
app.kubernetes.io/name: kvstore
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The namespace and labels of every object. */}}
{{- define "kvstore.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "kvstore.selector" . | nindent 2 }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
  helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* The pod fields that the nodes and the backup schedule Job share. */}}
{{- define "kvstore.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
serviceAccountName: {{ include "kvstore.name" . }}
securityContext: {{ toJson .Values.podSecurityContext }}
{{- range $field, $value := pick .Values "imagePullSecrets" "nodeSelector" "priorityClassName" "tolerations" }}
{{- if $value }}
{{ $field }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* The container fields that the nodes and the backup schedule Job share. */}}
{{- define "kvstore.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}
