{{- $plan := include "fencegate.plan" . | fromJson -}}
# The record of where the marks are.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "fencegate.metadata" (list . "-marks") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
immutable: true
data: {{- toYaml $plan.record | nindent 2 }}
{{- if not (or $plan.etcd .Values.volume.existingClaim) }}
---
# Not one of volumeClaimTemplates: `kubectl scale` would then start a second gate with a volume of its own, without marks.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "fencegate.metadata" (list . "-marks") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [{{ .Values.volume.accessMode }}]
  {{- if kindIs "string" .Values.volume.storageClass }}
  storageClassName: {{ quote .Values.volume.storageClass }}
  {{- end }}
  resources:
    requests: { storage: {{ quote .Values.volume.size }} }
{{- end }}
