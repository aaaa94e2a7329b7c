{{- /*
A running gate refuses a wrong configuration, but its pod would not start again, and Helm would report success.
Argo CD runs this hook also before the first sync, so it needs no other object of the chart.
*/ -}}
{{- if .Values.checkBeforeUpgrade -}}
{{- $plan := include "fencegate.plan" . | fromJson -}}
{{- $name := print (include "fencegate.name" .) "-check" -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "fencegate.hook" (list . "check" "pre-upgrade") | nindent 2 }}
    helm.sh/hook-weight: "-1"
data:
  fencegate.yaml: |
    {{- toYaml $plan.config | nindent 4 }}
  token: only-for-the-check-and-opens-nothing
---
apiVersion: v1
kind: Pod
metadata:
  {{- include "fencegate.hook" (list . "check" "pre-upgrade") | nindent 2 }}
spec:
  restartPolicy: Never
  {{- /* The account may have the secrets for the image. */}}
  {{- $account := include "fencegate.serviceAccount" . }}
  {{- if or (not .Values.serviceAccount.create) (lookup "v1" "ServiceAccount" .Release.Namespace $account) }}
  serviceAccountName: {{ quote $account }}
  {{- end }}
  automountServiceAccountToken: {{ not (empty $plan.leases) }}
  {{- include "fencegate.pod.shared" (list $plan .) | nindent 2 }}
  {{- with (.Values.affinity).nodeAffinity }}
  affinity: { nodeAffinity: {{ toJson . }} }
  {{- end }}
  containers:
    - name: check
      args: [check, -c, /etc/fencegate/fencegate.yaml]
      {{- include "fencegate.container" (list $plan . false) | nindent 6 }}
        - { name: token, mountPath: /run/fencegate, readOnly: true }
  volumes:
    {{- include "fencegate.volumes" (list $plan . $name) | nindent 4 }}
    {{- if .Values.admin.existingSecret }}
    {{- include "fencegate.tokenVolume" . | nindent 4 }}
    {{- else }}
    - { name: token, configMap: { name: {{ quote $name }}, items: [{ key: token, path: token }] } }
    {{- end }}
{{- end }}
