{{- $every := toString .Values.backup.every }}
{{- /* The key is missing after an upgrade from an older chart with --reuse-values. */}}
{{- $continuous := toString (get .Values.backup "continuous") }}
{{- if $every }}
{{- $name := include "kvstore.name" . -}}
# The schedule is cluster state and not a node setting, so this hook sets it through the API.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-backup-schedule
  {{- include "kvstore.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 6
  template:
    metadata:
      # The name differs from that of the nodes, so that the Services and the disruption budget skip this pod.
      labels:
        app.kubernetes.io/name: kvstore-backup-schedule
        app.kubernetes.io/instance: {{ .Release.Name | quote }}
    spec:
      {{- include "kvstore.account" . | nindent 6 }}
      {{- include "kvstore.helperPod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: schedule
          {{- include "kvstore.container" . | nindent 10 }}
          args:
            - backup
            - schedule
            - --every={{ $every }}
            {{- if ne $every "0" }}
            {{- range $rule, $count := .Values.backup.keep }}
            - --keep-{{ $rule }}={{ int64 $count }}
            {{- end }}
            {{- if $continuous }}
            - --continuous={{ $continuous }}
            {{- end }}
            {{- if and .Values.backup.pointEvery (ne $continuous "0") }}
            - --point-every={{ .Values.backup.pointEvery }}
            {{- end }}
            {{- end }}
            - --timeout=1m
            # A rolling update restarts pod 0 last, so all pods have the backup target once this pod has it.
            - --endpoint={{ include "kvstore.scheme" . }}://{{ $name }}-0.{{ include "kvstore.peerDomain" . }}:9090
          resources:
            requests: { cpu: 10m, memory: 128Mi }
            limits: { memory: 128Mi }
      {{- if .Values.tls.enabled }}
          env:
            - { name: KVSTORE_SECURITY_DIR, value: /run/kvstore-security }
          volumeMounts:
            - { name: security, mountPath: /run/kvstore-security, readOnly: true }
      volumes:
        - name: security
          projected:
            defaultMode: 0440
            sources:
              - secret: { name: {{ include "kvstore.tlsSecret" . }}, items: [{ key: ca.crt, path: ca.crt }] }
              - secret: { name: {{ include "kvstore.clusterSecret" . }}, items: [{ key: secret, path: cluster-secret }] }
      {{- end }}
{{- end }}
