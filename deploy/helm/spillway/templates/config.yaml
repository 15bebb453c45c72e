apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-chart
data:
  {{- (.Files.Glob "scripts/*").AsConfig | nindent 2 }}
  namespace: {{ quote .Release.Namespace }}
  {{- range include "spillway.engines" . | fromJsonArray }}
  {{- range $file, $manifest := .files }}
  {{ $file }}: {{ quote $manifest }}
  {{- end }}
  {{- end }}
