{{- $every := toString .Values.backup.every }}
{{- /* The key is missing after an upgrade from an older chart with --reuse-values. */}}
{{- $continuous := toString (get .Values.backup "continuous") }}
{{- if $every }}
  {{- $args := list "backup" "schedule" (print "--every=" $every) }}
  {{- if ne $every "0" }}
    {{- range $rule, $count := .Values.backup.keep }}
      {{- $args = append $args (printf "--keep-%s=%d" $rule (int64 $count)) }}
    {{- end }}
    {{- if $continuous }}
      {{- $args = append $args (print "--continuous=" $continuous) }}
    {{- end }}
    {{- if and .Values.backup.pointEvery (ne $continuous "0") }}
      {{- $args = append $args (print "--point-every=" .Values.backup.pointEvery) }}
    {{- end }}
  {{- end }}
  {{- include "kvstore.commandJob" (dict "root" . "name" "backup-schedule" "container" "schedule" "args" $args) }}
{{- end }}
