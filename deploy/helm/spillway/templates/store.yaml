{{- $this := dict "root" . "name" "store" }}
{{- $replicas := include "spillway.stores" $this | int }}
{{- range $nth := until $replicas }}
{{ include "spillway.service" (merge (dict "port" 7180) $this (dict "nth" $nth)) }}
---
{{- end }}
{{- $env := dict "ADDRESS" .Values.store.address "SECOND_ADDRESS" (.Values.store.secondAddress | default "") "MAX" .Values.store.max }}
{{- $ports := list (dict "name" "quic" "protocol" "UDP" "containerPort" 7180) }}
{{- $probe := dict "exec" (dict "command" (list "test" "-e" "/data/store/store.pem")) }}
{{ include "spillway.statefulSet" (merge (dict "replicas" $replicas "env" $env "ports" $ports "probe" $probe) $this) }}
---
{{ include "spillway.disruptionBudget" $this }}
