{{- if kindIs "slice" .Values.leaderZones }}
  {{- $args := list "cluster" "settings" (print "--leader-zones=" (join "," .Values.leaderZones)) }}
  {{- include "kvstore.commandJob" (dict "root" . "name" "leader-zones" "container" "settings" "args" $args) }}
{{- end }}
