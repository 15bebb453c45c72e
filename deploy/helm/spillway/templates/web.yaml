{{- $this := dict "root" . "name" "web" }}
{{- $ingress := .Values.web.ingress }}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-web
  labels: {{- include "spillway.selector" $this | nindent 4 }}
spec:
  selector: {{- include "spillway.selector" $this | nindent 4 }}
  ports: [{name: http, port: 7170}]
---
{{- $args := .Values.web.flags }}
{{- with $ingress.host }}
{{- $args = append $args (printf "--public-url=https://%s" .) }}
{{- end }}
{{- $hosts := list $ingress.host }}
{{- with $ingress.appsDomain }}
{{- $_ := required "web.ingress.appsDomain needs web.ingress.host" $ingress.host }}
{{- $args = append $args (printf "--apps-domain=%s" .) }}
{{- $hosts = append $hosts (printf "*.%s" .) }}
{{- end }}
{{- $ports := list (dict "name" "http" "containerPort" 7170) }}
{{- $probe := dict "tcpSocket" (dict "port" "http") }}
{{ include "spillway.statefulSet" (merge (dict "replicas" 1 "args" $args "ports" $ports "probe" $probe) $this) }}
{{- if $ingress.host }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ .Release.Name }}-web
  annotations: {{ toJson $ingress.annotations }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ . }}
  {{- end }}
  tls:
    - hosts: [{{ quote $ingress.host }}]
      {{- with $ingress.tlsSecret }}
      secretName: {{ . }}
      {{- end }}
    {{- if $ingress.appsDomain }}
    - hosts: [{{ quote (last $hosts) }}]
      {{- with $ingress.appsTlsSecret }}
      secretName: {{ . }}
      {{- end }}
    {{- end }}
  rules:
    {{- range $hosts }}
    - host: {{ quote . }}
      http:
        paths:
          - {path: /, pathType: Prefix, backend: {service: {name: {{ $.Release.Name }}-web, port: {name: http}}}}
    {{- end }}
{{- end }}
