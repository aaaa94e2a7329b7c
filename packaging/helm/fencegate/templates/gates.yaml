{{- $plan := include "fencegate.plan" . | fromJson -}}
{{- $pod := include "fencegate.pod" (list $plan .) -}}
{{- $hash := include "fencegate.pod.hash" (list $plan .) -}}
{{- include "fencegate.checkUpgrade" (list $plan . $hash) -}}
{{- include "fencegate.file.checkCluster" (list $plan .) -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "fencegate.metadata" (list . "") | nindent 2 }}
data:
  # For the checks before an upgrade and a rollback.
  pod: {{ quote $hash }}
  naming: {{ include "fencegate.namingHashes" $plan | quote }}
  fencegate.yaml: |
    {{- toYaml $plan.config | nindent 4 }}
  {{- with .Values.importMarks.store }}
  earlier.yaml: |
    {{- dict "store" . "listeners" (include "fencegate.noListeners" $ | fromYamlArray) | toYaml | nindent 4 }}
  {{- end }}
---
apiVersion: apps/v1
kind: {{ ternary "Deployment" "StatefulSet" $plan.etcd }}
metadata:
  {{- include "fencegate.metadata" (list . "") | nindent 2 }}
spec:
  replicas: {{ int $plan.replicas }}
  selector:
    matchLabels: {{- include "fencegate.selector" . | nindent 6 }}
  {{- if $plan.etcd }}
  strategy:
    type: RollingUpdate
    rollingUpdate: { maxUnavailable: 0, maxSurge: 1 }
  {{- else }}
  # A StatefulSet starts a pod only when the old one is gone, also after an eviction. A Deployment doesn't wait then.
  serviceName: {{ include "fencegate.name" . }}-admin
  # With OrderedReady, neither an upgrade nor a rollback would replace a pod that never gets ready.
  podManagementPolicy: Parallel
  {{- end }}
  template:
    {{- $pod | nindent 4 }}
{{- if .Values.disruptionBudget }}
---
# Also right for one gate: with minAvailable, the drain of its node would never end.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "fencegate.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "fencegate.selector" . | nindent 6 }}
{{- end }}
