{{- /* deploy/kubernetes/statefulset.yaml explains the fields that both files have. tests/system/deploy/helm.py keeps them equal. */}}
{{- $name := include "kvstore.name" . }}
{{- $backup := .Values.backup }}
{{- $probeScheme := ternary ", scheme: HTTPS" "" .Values.tls.enabled }}
{{- $annotations := dict
  "kvstore/application.yml" (include "kvstore.settings" .)
  "prometheus.io/scrape" (not (.Values.monitoring).prometheus | toString)
  "prometheus.io/scheme" (include "kvstore.scheme" .)
  "prometheus.io/port" "8080"
  "prometheus.io/path" "/actuator/prometheus"
-}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "kvstore.metadata" . | nindent 2 }}
spec:
  # `replicas` is left out, because a rollback applies an earlier revision without rendering it again, and
  # would scale down a cluster that has grown since. The controller sets the minimum.
  serviceName: {{ $name }}-peers
  podManagementPolicy: Parallel
  updateStrategy: { type: RollingUpdate, rollingUpdate: null }
  minReadySeconds: 10
  persistentVolumeClaimRetentionPolicy: { whenScaled: Retain, whenDeleted: Retain }
  selector:
    matchLabels:
      {{- include "kvstore.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "kvstore.selector" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        {{- mergeOverwrite $annotations (.Values.podAnnotations | default dict) | toYaml | nindent 8 }}
    spec:
      {{- include "kvstore.account" . | nindent 6 }}
      {{- include "kvstore.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ int64 .Values.terminationGracePeriodSeconds }}
      {{- with .Values.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      topologySpreadConstraints:
        {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
        - maxSkew: 1
          topologyKey: {{ . }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "kvstore.selector" $ | nindent 14 }}
        {{- end }}
      containers:
        - name: kvstore
          {{- include "kvstore.container" . | nindent 10 }}
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            {{- include "kvstore.env" . | nindent 12 }}
          {{- with $backup.credentialsSecret }}
          envFrom:
            - secretRef: { name: {{ quote . }} }
          {{- end }}
          ports:
            - { name: http, containerPort: 8080 }
            - { name: grpc, containerPort: 9090 }
            {{- if .Values.etcd.enabled }}
            - { name: etcd, containerPort: 2379 }
            {{- end }}
          resources: {{ toJson .Values.resources }}
          startupProbe:
            httpGet: { path: /actuator/health/liveness, port: http{{ $probeScheme }} }
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /actuator/health/liveness, port: http{{ $probeScheme }} }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /actuator/health/readiness, port: http{{ $probeScheme }} }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            preStop: { sleep: { seconds: 5 } }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: tmp, mountPath: /tmp }
            {{- include "kvstore.settingsMounts" . | nindent 12 }}
            {{- if .Values.tls.enabled }}
            - { name: security, mountPath: /run/kvstore-security, readOnly: true }
            {{- end }}
            {{- if $backup.existingClaim }}
            - { name: backups, mountPath: /mnt/backups }
            {{- end }}
            {{- if $backup.encryptionKeySecret }}
            - { name: backup-key, mountPath: /run/kvstore-backup, readOnly: true }
            {{- end }}
            {{- if .Values.extraCaSecret }}
            - { name: ca, mountPath: /run/kvstore-ca, readOnly: true }
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: { sizeLimit: {{ $backup.stagingSize }} }
        {{- include "kvstore.settingsVolumes" . | nindent 8 }}
        {{- if .Values.tls.enabled }}
        - name: security
          projected:
            defaultMode: 0440
            sources:
              - secret: { name: {{ include "kvstore.tlsSecret" . }} }
              - secret: { name: {{ include "kvstore.clusterSecret" . }}, items: [{ key: secret, path: cluster-secret }] }
              {{- with .Values.tls.crlSecret }}
              - secret: { name: {{ quote . }}, items: [{ key: ca.crl, path: ca.crl }] }
              {{- end }}
              {{- /* Nodes send the token to the JWKS URL, so mount it only if that is the API server. */}}
              {{- if dig "kvstore" "security" "jwt" "jwks-url" "" (.Values.config | default dict) | toString | hasPrefix "https://kubernetes.default.svc/" }}
              - serviceAccountToken: { path: jwks-token }
              - configMap: { name: kube-root-ca.crt, items: [{ key: ca.crt, path: jwks-ca.crt }] }
              {{- end }}
        {{- end }}
        {{- with $backup.existingClaim }}
        - name: backups
          persistentVolumeClaim: { claimName: {{ quote . }} }
        {{- end }}
        {{- with $backup.encryptionKeySecret }}
        - name: backup-key
          secret: { secretName: {{ quote . }}, defaultMode: 0440 }
        {{- end }}
        {{- with .Values.extraCaSecret }}
        - name: ca
          secret: { secretName: {{ quote . }}, items: [{ key: ca.crt, path: ca.crt }] }
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.persistence.size }} }
