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

{{/* Not empty if the release has a controller. The value is missing after an upgrade with --reuse-values. */}}
{{- define "kvstore.hasController" -}}
{{ if dig "enabled" true (.Values.controller | default dict) }}true{{ end }}
{{- end }}

{{/* The service account of the pods that do not use the Kubernetes API. */}}
{{- define "kvstore.account" -}}
automountServiceAccountToken: false
serviceAccountName: {{ include "kvstore.name" . }}
{{- end }}

{{/* The fields of every pod. */}}
{{- define "kvstore.pod" -}}
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- range $field, $value := pick .Values "imagePullSecrets" "nodeSelector" "priorityClassName" "tolerations" }}
{{- if $value }}
{{ $field }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* The fields of the pods that are not nodes. Pod anti-affinity is left out, because it could exclude every host. */}}
{{- define "kvstore.helperPod" -}}
{{ include "kvstore.pod" . }}
{{- with (.Values.affinity).nodeAffinity }}
affinity: { nodeAffinity: {{ toJson . }} }
{{- end }}
{{- end }}

{{/* The fields of every container. */}}
{{- define "kvstore.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}
