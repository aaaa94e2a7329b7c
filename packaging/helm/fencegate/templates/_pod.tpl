{{/* The gates' pod, and the parts that the pods of the hooks share with it. Each template takes the plan and the root. */}}

{{/* Nothing here may depend on the rules or on the chart's version: each change restarts the gates. */}}
{{- define "fencegate.pod" -}}
{{- $plan := first . }}{{ $root := last . }}{{ $values := $root.Values -}}
{{- $selector := include "fencegate.selector" $root | fromYaml -}}
metadata:
  labels: {{- merge (dict) $selector $values.podLabels | toYaml | nindent 4 }}
  annotations: {{- merge (dict "checksum/restart" $plan.restart) $values.podAnnotations | toYaml | nindent 4 }}
spec:
  serviceAccountName: {{ include "fencegate.serviceAccount" $root | quote }}
  automountServiceAccountToken: {{ not (empty $plan.leases) }}
  terminationGracePeriodSeconds: {{ int64 $plan.grace }}
  {{- include "fencegate.pod.shared" . | nindent 2 }}
  {{- with $values.affinity }}
  affinity: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- if $values.topologySpreadConstraints }}
  topologySpreadConstraints: {{- toYaml $values.topologySpreadConstraints | nindent 4 }}
  {{- else if $plan.etcd }}
  topologySpreadConstraints:
    {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
    - topologyKey: {{ . }}
      maxSkew: 1
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels: {{- toYaml $selector | nindent 10 }}
      matchLabelKeys: [pod-template-hash]
    {{- end }}
  {{- end }}
  containers:
    - name: fencegate
      args: [serve, -c, /etc/fencegate/fencegate.yaml]
      {{- include "fencegate.container" (list $plan $root true) | nindent 6 }}
        - { name: token, mountPath: /run/fencegate, readOnly: true }
        {{- if $plan.claim }}
        - { name: marks, mountPath: /var/lib/fencegate }
        {{- end }}
      ports:
        {{- range $plan.ports }}
        - { name: {{ quote .name }}, containerPort: {{ int .port }} }
        {{- end }}
        - { name: admin, containerPort: {{ int $plan.adminPort }} }
      startupProbe:
        {{- include "fencegate.probe" (list $plan $root false) | nindent 8 }}
        periodSeconds: 1
        failureThreshold: 600
      # A gate that is killed has crashed, and new holders then wait. So this probe is patient.
      livenessProbe:
        {{- include "fencegate.probe" (list $plan $root false) | nindent 8 }}
        periodSeconds: 10
        failureThreshold: 6
      readinessProbe:
        {{- include "fencegate.probe" (list $plan $root true) | nindent 8 }}
        periodSeconds: 1
        failureThreshold: 3
  volumes:
    {{- include "fencegate.volumes" (list $plan $root (include "fencegate.name" $root)) | nindent 4 }}
    {{- include "fencegate.tokenVolume" $root | nindent 4 }}
    {{- with $plan.claim }}
    - { name: marks, persistentVolumeClaim: { claimName: {{ quote . }} } }
    {{- end }}
{{- end -}}

{{- define "fencegate.pod.shared" -}}
{{- $plan := first . }}{{ $values := (last .).Values -}}
{{- $security := deepCopy ($values.podSecurityContext | default dict) -}}
{{- $lowest := int $plan.adminPort -}}
{{- range $plan.ports }}{{ $lowest = min $lowest (int .port) }}{{ end -}}
{{- if and (lt $lowest 1024) (not $security.sysctls) -}}
  {{- $_ := set $security "sysctls" (list (dict "name" "net.ipv4.ip_unprivileged_port_start" "value" (toString $lowest))) -}}
{{- end -}}
# Else each Service of the namespace would set variables, which the configuration's ${NAME} could meet.
enableServiceLinks: false
securityContext: {{- toYaml $security | nindent 2 }}
{{- range $key := list "imagePullSecrets" "priorityClassName" "nodeSelector" "tolerations" }}
{{- with get $values $key }}
{{ dict $key . | toYaml }}
{{- end }}
{{- end }}
{{- end -}}

{{/* A third argument says whether the container uses the record. The text ends in the list of mounts. */}}
{{- define "fencegate.container" -}}
{{- $plan := index . 0 }}{{ $root := index . 1 }}{{ $values := $root.Values -}}
{{- $env := list -}}
{{- if index . 2 -}}
  {{- range $variable, $key := dict "MARKS_KIND" $plan.recordKey "MARKS_PREFIX" "prefix" -}}
    {{- if hasKey $plan.record $key -}}
      {{- $source := dict "name" (print (include "fencegate.name" $root) "-marks") "key" $key -}}
      {{- $env = append $env (dict "name" $variable "valueFrom" (dict "configMapKeyRef" $source)) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
image: {{ include "fencegate.image" $root | quote }}
imagePullPolicy: {{ $values.image.pullPolicy }}
command: [/usr/local/bin/fencegate]
terminationMessagePolicy: FallbackToLogsOnError
securityContext: {{- toYaml $values.securityContext | nindent 2 }}
resources: {{- toYaml $values.resources | nindent 2 }}
{{- with concat $env $values.env }}
env: {{- toYaml . | nindent 2 }}
{{- end }}
volumeMounts:
  # The whole folder: a file that is mounted with subPath never changes.
  - { name: config, mountPath: /etc/fencegate, readOnly: true }
  {{- range $at, $secret := $plan.secrets }}
  - { name: secret-{{ $at }}, mountPath: {{ print "/secrets/" $secret | quote }}, readOnly: true }
  {{- end }}
  {{- with $values.extraVolumeMounts }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end -}}

{{/* A third argument names the ConfigMap. The gate reads a Secret by its fsGroup; 288 is the mode 0440. */}}
{{- define "fencegate.volumes" -}}
- { name: config, configMap: { name: {{ index . 2 | quote }} } }
{{- range $at, $secret := (first .).secrets }}
- { name: secret-{{ $at }}, secret: { secretName: {{ quote $secret }}, defaultMode: 288 } }
{{- end }}
{{- with (index . 1).Values.extraVolumes }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end -}}

{{/* Takes the root. */}}
{{- define "fencegate.tokenVolume" -}}
- name: token
  secret:
    secretName: {{ include "fencegate.adminSecret" . | quote }}
    defaultMode: 288
    items: [{ key: {{ quote .Values.admin.secretKey }}, path: token }]
{{- end -}}

{{/* A third argument says whether it asks for readiness. The kubelet has no client certificate, and checks none. */}}
{{- define "fencegate.probe" -}}
{{- $plan := index . 0 }}{{ $options := (index . 1).Values.admin.healthOptions }}{{ $ready := index . 2 -}}
{{- $form := (index . 1).Values.readiness | default "ready" -}}
{{- $path := ternary "/readyz" (quote (print "/readyz?" $form)) (eq $form "ready") -}}
{{- $tls := $plan.config.admin.tls -}}
{{- if ($tls).client_ca_file -}}
{{- $command := list "/usr/local/bin/fencegate" "health" "--admin" (printf "https://127.0.0.1:%d" (int $plan.adminPort)) -}}
exec: { command: {{ concat $command (ternary (list (print "--" $form)) list $ready) $options | toJson }} }
{{- else -}}
httpGet: { path: {{ ternary $path "/healthz" $ready }}, port: admin, scheme: {{ ternary "HTTP" "HTTPS" (empty $tls) }} }
{{- end }}
timeoutSeconds: 5
{{- end -}}

{{/* Takes the root, the hook's name and its events. A pod that has failed stays, with its log. */}}
{{- define "fencegate.hook" -}}
{{- include "fencegate.metadata" (list (first .) (print "-" (index . 1)) (dict "app.kubernetes.io/component" (index . 1))) }}
annotations:
  helm.sh/hook: {{ index . 2 }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
  helm.sh/hook-output-log-policy: hook-failed
  # The sidecar of a mesh would keep the pod from ending.
  sidecar.istio.io/inject: "false"
  linkerd.io/inject: disabled
{{- end -}}
