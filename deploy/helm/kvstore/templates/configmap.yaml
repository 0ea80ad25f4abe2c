{{- $name := include "kvstore.name" . }}
{{- $domain := include "kvstore.peerDomain" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  {{- include "kvstore.metadata" . | nindent 2 }}
data:
  application.yml: |
    {{- toYaml .Values.config | nindent 4 }}
    ---
    kvstore:
      cluster:
        secret-file: /run/kvstore/secret
        # Additional pods join through the initial members.
        join:
          {{- range until 3 }}
          - {{ $name }}-{{ . }}.{{ $domain }}:9090
          {{- end }}
    ---
    # The first three pods bootstrap the cluster. Each pod's active profile is its own name.
    spring.config.activate.on-profile: {{ $name }}-0 | {{ $name }}-1 | {{ $name }}-2
    kvstore:
      cluster:
        join: []
        members:
          {{- range until 3 }}
          - {{ $name }}-{{ . }}={{ $name }}-{{ . }}.{{ $domain }}:9090
          {{- end }}
