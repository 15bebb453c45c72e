{{- if eq (include "spillway.hasNetworkPolicies" .) "true" }}
{{- $settings := .Values.networkPolicy | default dict }}
{{- $name := printf "spillway-%s-%s" .Release.Namespace .Release.Name }}
{{- $namespaces := list }}
{{- range include "spillway.engines" . | fromJsonArray }}
{{- $namespaces = concat $namespaces .namespaces }}
{{- end }}
{{- range uniq $namespaces }}
---
# The engine adds a policy for each Job, which admits the pods of the same account.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: {{ $name }}-jobs, namespace: {{ quote . }}}
spec:
  podSelector:
    matchExpressions: [{key: spillway/tenant, operator: Exists}]
  policyTypes: [Ingress]
  {{- with $settings.ingress }}
  ingress: {{ toJson . }}
  {{- end }}
{{- if kindIs "slice" $settings.guestEgress }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: {{ $name }}-guests, namespace: {{ quote . }}}
spec:
  podSelector:
    matchLabels: {spillway/guest: "true"}
  policyTypes: [Egress]
  egress:
    # The name server may be a pod, or a cache on the node.
    - ports: [{protocol: UDP, port: 53}, {protocol: TCP, port: 53}]
    - to:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: {{ quote $.Release.Namespace }}}
          podSelector:
            matchLabels: {app.kubernetes.io/name: spillway, app.kubernetes.io/instance: {{ $.Release.Name }}}
      ports: [{protocol: UDP, port: 7101}, {protocol: UDP, port: 7180}]
    # The receiver's policy keeps accounts apart.
    - to: [{podSelector: {matchLabels: {spillway/guest: "true"}}}]
    {{- range $settings.guestEgress }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
