{{- /* Rejects values that conflict or would have no effect. values.schema.json checks each value by itself. */}}
{{- $name := include "kvstore.name" . }}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,46}$" $name) }}
  {{- fail (printf "the name %s must start with a letter, and have no dots and at most 47 characters; choose another release name" $name) }}
{{- end }}

{{- with .Values.tls }}
  {{- if and .enabled (eq (empty .existingSecret) (empty .certManager.issuerRef)) }}
    {{- fail "tls.enabled needs exactly one of tls.existingSecret and tls.certManager.issuerRef" }}
  {{- end }}
  {{- if and (not .enabled) (or .existingSecret .crlSecret .certManager.issuerRef (not .required)) }}
    {{- fail "tls values are set, but TLS is off; set tls.enabled=true or remove them" }}
  {{- end }}
  {{- if and (eq (toString .clientCertificates) "required") (not (and .enabled .required)) }}
    {{- fail "tls.clientCertificates=required needs tls.enabled and tls.required" }}
  {{- end }}
  {{- if and .certManager.extraDnsNames (not .certManager.issuerRef) }}
    {{- fail "tls.certManager.extraDnsNames needs tls.certManager.issuerRef" }}
  {{- end }}
{{- end }}

{{- $keys := (.Values.encryption).keys | default list }}
{{- if ne (empty $keys) (empty (.Values.encryption).existingSecret) }}
  {{- fail "set both encryption.existingSecret and encryption.keys, or neither" }}
{{- end }}
{{- if $keys }}
  {{- if or (has "plaintext" (rest $keys)) (eq (last $keys) "plaintext") }}
    {{- fail "in encryption.keys, plaintext must come first, followed by the keys that still decrypt; remove the encryption values once no key is needed" }}
  {{- end }}
{{- end }}

{{- if regexMatch `^v?0\.[0-6]\b` (.Values.image.tag | default "") }}
  {{- fail (printf "this chart needs release 0.7.0 or later, but image.tag is %s; use the chart of that release" .Values.image.tag) }}
{{- end }}

{{- /* Rejects an upgrade that drops a value on which the running cluster depends. `helm template` sees no cluster. */}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- range dig "spec" "template" "spec" "containers" list $live }}
  {{- $env := .env | default list }}
  {{- if and (has (dict "name" "KVSTORE_ETCD_ENABLED" "value" "true") $env) (not $.Values.etcd.enabled) }}
    {{- fail "the release has etcd.enabled=true, and without that value etcd's clients would be cut off; pass your values to every upgrade, or use `helm rollback` if you set it by mistake" }}
  {{- end }}
  {{- if and (has (dict "name" "KVSTORE_SECURITY_REQUIRED" "value" "true") $env) (not $.Values.tls.enabled) }}
    {{- fail "the release requires TLS, and its pods would not start without the tls values; pass your values to every upgrade, or upgrade with tls.required=false first to disable TLS" }}
  {{- end }}
  {{- $hasTls := contains `"name":"KVSTORE_SECURITY_DIR"` (toJson $env) }}
  {{- if and (not $hasTls) $.Values.tls.enabled $.Values.tls.required }}
    {{- fail "the release runs without TLS, and pods that require it would cut off its clients and the other pods; upgrade with tls.required=false and insecure=true first" }}
  {{- end }}
  {{- range $env }}
    {{- if eq .name "KVSTORE_STORAGE_ENCRYPTION_KEYFILES" }}
      {{- $active := splitList "," .value | first | base }}
      {{- if not (has $active (append $keys "plaintext")) }}
        {{- fail (printf "the release encrypts with the key %s, and its pods would not start without that key; pass your values to every upgrade, and keep the key in encryption.keys until `kvstore status` says that it can be removed" $active) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}

{{- with .Values.monitoring }}
  {{- if and .labels (not (or .prometheus .dashboard)) }}
    {{- fail "monitoring.labels needs monitoring.prometheus or monitoring.dashboard" }}
  {{- end }}
{{- end }}

{{- with .Values.backup }}
  {{- $scheduled := not (has (toString .every) (list "" "0")) }}
  {{- if and .url .existingClaim }}
    {{- fail "set only one of backup.url and backup.existingClaim" }}
  {{- end }}
  {{- if and (or $scheduled .encryptionKeySecret) (not (or .url .existingClaim)) }}
    {{- fail "backup.every and backup.encryptionKeySecret need a target; set backup.url or backup.existingClaim" }}
  {{- end }}
  {{- if and (eq (toString .every) "") (add .keep.last .keep.hourly .keep.daily .keep.weekly) }}
    {{- fail "backup.keep needs backup.every" }}
  {{- end }}
  {{- $continuous := toString (get . "continuous") }}
  {{- if and $continuous (eq (toString .every) "") }}
    {{- fail "backup.continuous needs backup.every" }}
  {{- end }}
  {{- if and .pointEvery (not $continuous) }}
    {{- fail "backup.pointEvery needs backup.continuous" }}
  {{- end }}
{{- end }}

{{- range $label, $_ := include "kvstore.selector" . | fromYaml }}
  {{- if hasKey ($.Values.podLabels | default dict) $label }}
    {{- fail (printf "podLabels must not set %s, because the chart selects its pods by that label" $label) }}
  {{- end }}
{{- end }}

{{- /* Prints the dotted path of each setting in .tree, followed by a space. */}}
{{- define "kvstore.settingNames" }}
  {{- range $key, $value := .tree }}
    {{- if kindIs "map" $value }}
      {{- include "kvstore.settingNames" (dict "tree" $value "prefix" (print $.prefix $key ".")) }}
    {{- else }}
      {{- print $.prefix $key " " }}
    {{- end }}
  {{- end }}
{{- end }}
{{- $settings := include "kvstore.settingNames" (dict "tree" .Values.config "prefix" "") | splitList " " }}
{{- range .Values.extraEnv }}
  {{- $settings = append $settings .name }}
{{- end }}
{{- /* The patterns match names in lower case without separators, to cover every spelling of a setting or variable. */}}
{{- $managed := dict
  "(kvstore)?node(id|host|port)|server(address|port)|kvstoregrpc(port|enabled)|springprofilesactive" "remove it"
  "kvstorecluster(members|join)|kvstorestoragedatadir" "remove it"
  "kvstoreetcd(enabled|port)" "use etcd.enabled, which opens port 2379"
  "kvstoreclustersecret(file)?" "use clusterSecret"
  "kvstoreclusterinsecure" "use the value insecure"
  "kvstoresecurity(dir|required|clientcertificates)" "use the tls values"
  "kvstoresecuritypeercertificates" "remove it, because all pods share one certificate"
  "kvstorestorageencryptionkeyfiles.*" "use the encryption values"
  "kvstorebackup(url|keyfile)" "use the backup values"
}}
{{- range $setting := $settings }}
  {{- range $pattern, $remedy := $managed }}
    {{- if regexMatch (printf "^(%s)$" $pattern) (regexReplaceAll "[-_.]" (lower $setting) "") }}
      {{- fail (printf "config or extraEnv sets %s, which the chart manages; %s" $setting $remedy) }}
    {{- end }}
  {{- end }}
  {{- if eq $setting "kvstore.backup.dir" }}
    {{- fail "the image overrides config.kvstore.backup.dir; set KVSTORE_BACKUP_DIR in extraEnv" }}
  {{- end }}
{{- end }}

{{- /* This check comes last, so that an upgrade that drops the tls values is not advised to open the cluster. */}}
{{- $isSecured := and .Values.tls.enabled .Values.tls.required }}
{{- if not (or $isSecured .Values.insecure) }}
  {{- if or .Release.IsUpgrade .Values.tls.enabled }}
    {{- fail "anyone who can reach the pods would have full access, which needs --set insecure=true; to secure a running release, keep that value until all clients use TLS, as docs/helm.md describes" }}
  {{- end }}
  {{- fail "anyone who can reach the pods would have full access; set tls.enabled=true and a certificate as docs/helm.md describes, or, on a network that you trust, --set insecure=true (kvstore.cluster.insecure)" }}
{{- end }}
{{- /* The etcd metrics port has no authentication, so a secured release can need the value too. */}}
{{- $hasMetricsPort := contains "kvstoreetcdmetricsaddress" (regexReplaceAll "[-_.]" (lower (join " " $settings)) "") }}
{{- if and $isSecured .Values.insecure (not $hasMetricsPort) }}
  {{- fail "insecure has no effect, because the release requires TLS; set insecure=false, or set tls.required=false to keep serving clients without credentials" }}
{{- end }}
