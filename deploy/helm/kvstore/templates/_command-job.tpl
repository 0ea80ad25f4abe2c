{{- /*
A hook that runs a kvstore command against the cluster, to set state that is not a node setting.
Takes a dictionary with the keys root, name, container and args.
*/}}
{{- define "kvstore.commandJob" }}
{{- $name := include "kvstore.name" .root -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ .name }}
  {{- include "kvstore.metadata" .root | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 6
  template:
    metadata:
      # The name differs from that of the nodes, so that the Services and the disruption budget skip this pod.
      labels:
        app.kubernetes.io/name: kvstore-{{ .name }}
        app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
    spec:
      {{- include "kvstore.account" .root | nindent 6 }}
      {{- include "kvstore.helperPod" .root | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: {{ .container }}
          {{- include "kvstore.container" .root | nindent 10 }}
          args:
            {{- toYaml .args | nindent 12 }}
            - --timeout=1m
            # A rolling update restarts pod 0 last, so all pods have their new settings once this pod has.
            - --endpoint={{ include "kvstore.scheme" .root }}://{{ $name }}-0.{{ include "kvstore.peerDomain" .root }}:9090
          resources:
            requests: { cpu: 10m, memory: 128Mi }
            limits: { memory: 128Mi }
      {{- if .root.Values.tls.enabled }}
          env:
            - { name: KVSTORE_SECURITY_DIR, value: /run/kvstore-security }
          volumeMounts:
            - { name: security, mountPath: /run/kvstore-security, readOnly: true }
      volumes:
        - name: security
          projected:
            defaultMode: 0440
            sources:
              - secret: { name: {{ include "kvstore.tlsSecret" .root }}, items: [{ key: ca.crt, path: ca.crt }] }
              - secret: { name: {{ include "kvstore.clusterSecret" .root }}, items: [{ key: secret, path: cluster-secret }] }
      {{- end }}
{{- end }}
