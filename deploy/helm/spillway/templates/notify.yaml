{{- $settings := .Values.notify | default dict }}
{{- if $settings.channel }}
{{- if not $settings.flags }}
{{- fail "`notify.channel` needs `notify.flags`, such as --smtp and --from" }}
{{- end }}
{{- $settings = merge (deepCopy $settings) (dict "storage" (dict "size" "256Mi")) }}
{{- $ports := list (dict "name" "metrics" "containerPort" 7180) }}
{{- $probe := dict "tcpSocket" (dict "port" "metrics") }}
{{ include "spillway.statefulSet" (dict "root" . "name" "notify" "secret" "notify" "settings" $settings "replicas" 1 "args" $settings.flags "ports" $ports "probe" $probe) }}
{{- end }}
