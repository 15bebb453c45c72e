{{- $hasPolicies := include "spillway.hasNetworkPolicies" . }}
{{- $rules := list
  (dict "apiGroups" (list "batch") "resources" (list "jobs") "verbs" (list "create" "list" "delete"))
  (dict "apiGroups" (list "") "resources" (list "pods") "verbs" (list "create" "list" "watch" "delete"))
  (dict "apiGroups" (list "") "resources" (list "events") "verbs" (list "list"))
  (dict "apiGroups" (list "") "resources" (list "secrets" "services") "verbs" (list "create")) }}
{{- if eq $hasPolicies "true" }}
{{- $rules = append $rules (dict "apiGroups" (list "networking.k8s.io") "resources" (list "networkpolicies") "verbs" (list "create")) }}
{{- end }}
{{- $probe := dict "exec" (dict "command" (list "test" "-e" "/data/engine/agent.toml")) }}
{{- $env := dict "NETWORK_POLICIES" $hasPolicies }}
{{- range include "spillway.engines" . | fromJsonArray }}
{{- $this := merge (dict "root" $ "script" "engine" "replicas" 1 "account" true "rules" $rules "env" $env "probe" $probe) . }}
---
{{ include "spillway.account" $this }}
---
{{ include "spillway.statefulSet" $this }}
{{- end }}
