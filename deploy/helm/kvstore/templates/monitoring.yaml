{{- $name := include "kvstore.name" . }}
{{- $monitoring := .Values.monitoring | default dict }}
{{- $metadata := merge (include "kvstore.metadata" . | fromYaml) (dict "labels" ($monitoring.labels | default dict)) }}
{{- /* Each cluster is one Prometheus job, because the rules and the dashboard aggregate by job. */}}
{{- $job := printf "%s/%s" .Release.Namespace $name }}
{{- /* Prometheus connects to IP addresses, so it verifies a name that the pods' wildcard covers. */}}
{{- $serverName := printf "%s-0.%s" $name (include "kvstore.peerDomain" .) }}

{{- /* Restricts every rule to this job, so that two releases do not raise each other's alerts. */}}
{{- $rules := .Files.Get "files/alerts.yml" | replace `job="kvstore"` (printf "job=%q" $job) | fromYaml }}
{{- range (first $rules.groups).rules }}
  {{- $_ := set . "expr" (printf `(%s) and on (job) label_replace(vector(1), "job", %q, "", "")` (trim .expr) $job) }}
{{- end }}

{{- if eq ($monitoring.prometheus | default "") "config" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-prometheus
  {{- toYaml $metadata | nindent 2 }}
data:
  alerts.yml: |
    {{- toYaml $rules | nindent 4 }}
  prometheus.yml: |
    global: { evaluation_interval: 15s }
    rule_files: [alerts.yml]
    scrape_configs:
      - job_name: {{ $job }}
        scrape_interval: 15s
        metrics_path: /actuator/prometheus
        {{- if .Values.tls.enabled }}
        scheme: https
        tls_config: { ca_file: ca.crt, server_name: {{ $serverName }}{{ if eq (toString .Values.tls.clientCertificates) "required" }}, cert_file: tls.crt, key_file: tls.key{{ end }} }
        authorization: { credentials_file: token }
        {{- end }}
        kubernetes_sd_configs:
          - role: pod
            namespaces: { names: [{{ quote .Release.Namespace }}] }
            selectors:
              - { role: pod, label: "app.kubernetes.io/name=kvstore,app.kubernetes.io/instance={{ .Release.Name }}" }
        relabel_configs:
          - { source_labels: [__meta_kubernetes_pod_container_port_name], regex: http, action: keep }
          - { source_labels: [__meta_kubernetes_pod_name], target_label: instance }
{{- else if $monitoring.prometheus }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  {{- toYaml $metadata | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "kvstore.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      path: /actuator/prometheus
      interval: 15s
      {{- if .Values.tls.enabled }}
      scheme: https
      tlsConfig:
        serverName: {{ $serverName }}
        ca: { secret: { name: {{ include "kvstore.tlsSecret" . }}, key: ca.crt } }
        {{- if eq (toString .Values.tls.clientCertificates) "required" }}
        cert: { secret: { name: {{ $name }}-metrics-tls, key: tls.crt } }
        keySecret: { name: {{ $name }}-metrics-tls, key: tls.key }
        {{- end }}
      authorization:
        credentials: { name: {{ $name }}-metrics, key: token }
      {{- end }}
      relabelings:
        - { action: replace, targetLabel: job, replacement: {{ $job }} }
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  {{- toYaml $metadata | nindent 2 }}
spec:
  {{- toYaml $rules | nindent 2 }}
{{- end }}

{{- if $monitoring.dashboard }}
---
# Grafana's dashboard sidecar loads the ConfigMaps that have the label grafana_dashboard.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  {{- merge $metadata (dict "labels" (dict "grafana_dashboard" "1")) | toYaml | nindent 2 }}
data:
  kvstore.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
