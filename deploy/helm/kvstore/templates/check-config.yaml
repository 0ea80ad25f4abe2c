{{- if .Release.IsUpgrade }}
{{- $name := include "kvstore.name" . -}}
# Fails an upgrade before it changes anything, if the new image cannot run or rejects the new settings.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-check-config
  {{- include "kvstore.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kvstore-check-config
        app.kubernetes.io/instance: {{ quote .Release.Name }}
        # A sidecar would keep the Job from completing.
        sidecar.istio.io/inject: "false"
      annotations:
        linkerd.io/inject: disabled
        kvstore/application.yml: {{ include "kvstore.settings" . | toJson }}
    spec:
      {{- include "kvstore.account" . | nindent 6 }}
      {{- include "kvstore.helperPod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: kvstore
          {{- include "kvstore.container" . | nindent 10 }}
          args: [config]
          env:
            - { name: POD_NAME, value: {{ $name }}-0 }
            {{- include "kvstore.env" . | nindent 12 }}
          {{- with .Values.backup.credentialsSecret }}
          envFrom:
            - secretRef: { name: {{ quote . }}, optional: true }
          {{- end }}
          resources:
            requests: { cpu: 10m, memory: 32Mi }
            # Some settings are validated against the memory limit.
            limits: {{ pick ((.Values.resources).limits | default dict) "cpu" "memory" | toJson }}
          volumeMounts:
            {{- include "kvstore.settingsMounts" . | nindent 12 }}
      volumes:
        {{- include "kvstore.settingsVolumes" . | nindent 8 }}
{{- end }}
