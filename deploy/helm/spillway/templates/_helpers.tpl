{{/* Each template takes a dictionary with `root`, and with `name` for the component. */}}

{{- define "spillway.selector" -}}
app.kubernetes.io/name: spillway
app.kubernetes.io/instance: {{ .root.Release.Name }}
app.kubernetes.io/component: {{ .name }}
{{- end }}

{{/* The number of stores. Users who need an external address for the first could not reach a second without one. */}}
{{- define "spillway.stores" -}}
{{- $store := .root.Values.store -}}
{{- $lacksAddress := and (not (empty $store.address)) (empty $store.secondAddress) -}}
{{- if and $lacksAddress (eq (int $store.replicas) 2) -}}
{{- fail "with `store.address`, two stores also need `store.secondAddress`" -}}
{{- end -}}
{{- $store.replicas | default (ternary 1 2 $lacksAddress) -}}
{{- end }}

{{- define "spillway.disruptionBudget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .root.Release.Name }}-{{ .name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "spillway.selector" . | nindent 6 }}
{{- end }}

{{/* A UDP Service for the pod `nth` of a component. Uninstalling keeps it, because the site has recorded its address. */}}
{{- define "spillway.service" -}}
{{- $settings := (get .root.Values .name).service -}}
{{- $pod := printf "%s-%s-%d" .root.Release.Name .name .nth -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}
  labels: {{- include "spillway.selector" . | nindent 4 }}
  annotations: {{- merge (dict "helm.sh/resource-policy" "keep") $settings.annotations | toYaml | nindent 4 }}
spec:
  type: {{ $settings.type }}
  {{- if lt .nth (len $settings.loadBalancerIPs) }}
  loadBalancerIP: {{ index $settings.loadBalancerIPs .nth }}
  {{- end }}
  # Controllers become ready only by reaching each other.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    - name: quic
      protocol: UDP
      port: {{ .port }}
      {{- if lt .nth (len $settings.nodePorts) }}
      nodePort: {{ index $settings.nodePorts .nth }}
      {{- end }}
{{- end }}

{{/* A component's StatefulSet. It also takes `replicas`, `args`, `env`, `ports`, `probe`, a claim for `backups`, and `account` if it calls the API. */}}
{{- define "spillway.statefulSet" -}}
{{- $values := .root.Values -}}
{{- $settings := get $values .name -}}
{{- $release := .root.Release.Name -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $release }}-{{ .name }}
  labels: {{- include "spillway.selector" . | nindent 4 }}
spec:
  replicas: {{ .replicas }}
  # After an outage, no controller is ready before a majority runs. Upgrades still go one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "spillway.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "spillway.selector" . | nindent 8 }}
      annotations:
        checksum/scripts: {{ (.root.Files.Glob "scripts/*").AsConfig | sha256sum }}
        {{- if eq .name "engine" }}
        checksum/templates: {{ list $settings.template $settings.guestTemplate | toJson | sha256sum }}
        {{- end }}
    spec:
      {{- if .account }}
      serviceAccountName: {{ $release }}-{{ .name }}
      {{- else }}
      automountServiceAccountToken: false
      {{- end }}
      imagePullSecrets: {{ toJson $values.imagePullSecrets }}
      nodeSelector: {{ toJson $values.nodeSelector }}
      tolerations: {{ toJson $values.tolerations }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "spillway.selector" . | nindent 20 }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        # Otherwise each start would make the private keys readable by the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: {{ .name }}
          image: {{ required "set `image` to the image that `deploy/package.sh image` builds" $values.image | quote }}
          command: [sh, /etc/spillway/chart/{{ .name }}]
          args: {{ .args | default list | toJson }}
          env:
            - {name: SITE, value: {{ quote $release }}}
            - {name: SPILLWAY_CONFIG, value: /data/config.toml}
            - {name: HOME, value: /tmp}
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            {{- range $name, $value := .env }}
            - {name: {{ $name }}, value: {{ quote $value }}}
            {{- end }}
          ports: {{ .ports | default list | toJson }}
          readinessProbe: {{ merge (dict "periodSeconds" 3 "timeoutSeconds" 10) .probe | toJson }}
          resources: {{ toJson $settings.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: chart, mountPath: /etc/spillway/chart}
            {{- if .backups }}
            - {name: backups, mountPath: /backups}
            {{- end }}
            {{- if ne .name "controller" }}
            - {name: token, mountPath: /etc/spillway/bootstrap}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: chart, configMap: {name: {{ $release }}-chart}}
        {{- with .backups }}
        - {name: backups, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
        {{- if ne .name "controller" }}
        # The pod waits until the first controller has created this Secret.
        - name: token
          projected:
            sources:
              - secret: {name: {{ $release }}-bootstrap, items: [{key: {{ .name }}, path: token}]}
              {{- if eq .name "store" }}
              - secret: {name: {{ $release }}-store-1, optional: true, items: [{key: store, path: second-token}]}
              {{- end }}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $settings.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources: {requests: {storage: {{ $settings.storage.size }}}}
{{- end }}

{{/* A component's service account, with `rules` in `namespace`. */}}
{{- define "spillway.account" -}}
{{- $account := printf "%s-%s" .root.Release.Name .name -}}
{{- $role := printf "spillway-%s-%s" .root.Release.Namespace $account -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $account }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: {{ $role }}, namespace: {{ .namespace }}}
rules: {{ toJson .rules }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: {{ $role }}, namespace: {{ .namespace }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $role }}}
subjects: [{kind: ServiceAccount, name: {{ $account }}, namespace: {{ .root.Release.Namespace }}}]
{{- end }}
