{{- $this := dict "root" . "name" "controller" }}
{{- if not (has (len .Values.controller.addresses) (list 0 3)) }}
{{- fail "`controller.addresses` needs one address for each of the three controllers" }}
{{- end }}
{{- $secrets := list (printf "%s-founding" .Release.Name) (printf "%s-bootstrap" .Release.Name) (printf "%s-store-1" .Release.Name) }}
{{- $engines := .Values.engines | default dict | keys | sortAlpha }}
{{- range $engines }}
{{- $secrets = append $secrets (printf "%s-engine-%s" $.Release.Name .) }}
{{- end }}
{{- $channel := (.Values.notify | default dict).channel }}
{{- if $channel }}
{{- $secrets = append $secrets (printf "%s-notify" .Release.Name) }}
{{- end }}
{{- $rules := list
  (dict "apiGroups" (list "") "resources" (list "secrets") "verbs" (list "create"))
  (dict "apiGroups" (list "") "resources" (list "secrets") "verbs" (list "get") "resourceNames" $secrets) }}
{{ include "spillway.account" (merge (dict "namespaces" (list .Release.Namespace) "rules" $rules) $this) }}
{{- range $nth := until 3 }}
---
{{ include "spillway.service" (merge (dict "port" 7101) $this (dict "nth" $nth)) }}
{{- end }}
---
{{- $env := dict
  "TRUST" .Values.site.trust
  "COUNTRY" .Values.site.country
  "INIT_FLAGS" (join " " .Values.site.initFlags)
  "STORES" (include "spillway.stores" $this)
  "ENGINES" (join " " $engines)
  "LEND" (join " " .Values.site.lend)
  "ADDRESSES" (join " " .Values.controller.addresses) }}
{{- with .Values.controller.electionTimeout }}
{{- $_ := set $env "SPILLWAY_ELECTION_TIMEOUT" . }}
{{- end }}
{{- with $channel }}
{{- $_ := set $env "NOTIFY_CHANNEL" . }}
{{- end }}
{{- $backups := .Values.controller.backups | default dict }}
{{- if $backups.claim }}
{{- $_ := set $env "BACKUP_EVERY" ($backups.every | default "6h") }}
{{- $_ := set $env "BACKUP_KEEP" ($backups.keep | default 28) }}
{{- end }}
{{- $ports := list (dict "name" "quic" "protocol" "UDP" "containerPort" 7101) (dict "name" "metrics" "containerPort" 7180) }}
{{- $probe := dict "exec" (dict "command" (list "sh" "/etc/spillway/chart/controller" "is-ready")) }}
{{ include "spillway.statefulSet" (merge (dict "replicas" 3 "account" true "env" $env "ports" $ports "probe" $probe "backups" $backups.claim) $this) }}
---
{{ include "spillway.disruptionBudget" $this }}
