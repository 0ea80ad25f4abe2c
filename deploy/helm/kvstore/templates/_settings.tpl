{{/*
A node's application.yml. It is a pod annotation, so that each revision of the StatefulSet has its own. With a ConfigMap,
an upgrade would change or delete the settings of the pods that it has not replaced yet.
*/}}
{{- define "kvstore.settings" }}
{{- $name := include "kvstore.name" . }}
{{- $domain := include "kvstore.peerDomain" . }}
{{- toYaml .Values.config }}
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
---
# Once the cluster exists, an empty pod only joins. After a recovery, any pod may be the only member.
spring.config.activate.on-profile: existing
kvstore:
  cluster:
    initial-state: existing
    join:
      - {{ $name }}.{{ .Release.Namespace }}.svc:9090
      {{- range until 3 }}
      - {{ $name }}-{{ . }}.{{ $domain }}:9090
      {{- end }}
{{- end }}

{{/* The volumes from which a node reads its settings. */}}
{{- define "kvstore.settingsVolumes" -}}
- name: settings
  downwardAPI:
    items:
      - { path: application.yml, fieldRef: { fieldPath: "metadata.annotations['kvstore/application.yml']" } }
- name: secret
  secret: { secretName: {{ include "kvstore.clusterSecret" . }}, defaultMode: 0440 }
{{- with (.Values.encryption).existingSecret }}
- name: encryption-keys
  secret: { secretName: {{ quote . }}, defaultMode: 0440 }
{{- end }}
{{- end }}

{{- define "kvstore.settingsMounts" -}}
- { name: settings, mountPath: /etc/kvstore, readOnly: true }
- { name: secret, mountPath: /run/kvstore, readOnly: true }
{{- if (.Values.encryption).existingSecret }}
- { name: encryption-keys, mountPath: /run/kvstore-encryption, readOnly: true }
{{- end }}
{{- end }}

{{/* A node's environment variables. POD_NAME must precede them. */}}
{{- define "kvstore.env" }}
{{- $name := include "kvstore.name" . }}
{{- $backup := .Values.backup -}}
- { name: NODE_ID, value: $(POD_NAME) }
- { name: NODE_HOST, value: $(POD_NAME).{{ include "kvstore.peerDomain" . }} }
- { name: SPRING_PROFILES_ACTIVE, value: $(POD_NAME) }
- name: SPRING_PROFILES_INCLUDE
  valueFrom: { configMapKeyRef: { name: {{ $name }}-state, key: initial-state, optional: true } }
{{- if not (contains `"name":"KVSTORE_NODE_ZONE"` (toJson .Values.extraEnv)) }}
- name: KVSTORE_NODE_ZONE
  valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
{{- end }}
- { name: KVSTORE_STORAGE_DATADIR, value: /data/node }
{{- with (.Values.encryption).keys }}
{{- $files := list }}
{{- range . }}
{{- $files = append $files (ternary . (print "/run/kvstore-encryption/" .) (eq . "plaintext")) }}
{{- end }}
- { name: KVSTORE_STORAGE_ENCRYPTION_KEYFILES, value: {{ join "," $files | quote }} }
{{- end }}
{{- if .Values.etcd.enabled }}
- { name: KVSTORE_ETCD_ENABLED, value: "true" }
{{- end }}
{{- if .Values.insecure }}
- { name: KVSTORE_CLUSTER_INSECURE, value: "true" }
{{- end }}
{{- if .Values.tls.enabled }}
- { name: KVSTORE_SECURITY_DIR, value: /run/kvstore-security }
- { name: KVSTORE_SECURITY_REQUIRED, value: {{ quote .Values.tls.required }} }
{{- if eq (toString .Values.tls.clientCertificates) "required" }}
- { name: KVSTORE_SECURITY_CLIENTCERTIFICATES, value: required }
{{- end }}
{{- end }}
{{- if or $backup.url $backup.existingClaim }}
- { name: KVSTORE_BACKUP_URL, value: {{ $backup.url | default (print "/mnt/backups/" $name) | quote }} }
{{- end }}
{{- if $backup.encryptionKeySecret }}
- { name: KVSTORE_BACKUP_KEY_FILE, value: /run/kvstore-backup/key }
{{- end }}
{{- if .Values.extraCaSecret }}
- { name: SSL_CERT_DIR, value: "/etc/ssl/certs:/run/kvstore-ca" }
{{- end }}
{{- range .Values.extraEnv }}
- {{ toJson . }}
{{- end }}
{{- end }}
