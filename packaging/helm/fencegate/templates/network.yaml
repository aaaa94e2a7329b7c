{{- $plan := include "fencegate.plan" . | fromJson -}}
{{- range $at, $store := .Values.networkPolicy.stores }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ printf "%s.%s.store-%d" (include "fencegate.name" $) $.Release.Namespace $at | quote }}
  namespace: {{ .namespace | default $.Release.Namespace | quote }}
  labels: {{- include "fencegate.labels" $ | nindent 4 }}
spec:
  podSelector: {{ toJson .podSelector }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector:
            matchLabels: { kubernetes.io/metadata.name: {{ quote $.Release.Namespace }} }
          podSelector:
            matchLabels: {{- include "fencegate.selector" $ | nindent 14 }}
        # The store's replicas.
        - podSelector: {{ toJson .podSelector }}
        {{- with .alsoFrom }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
{{- with .Values.networkPolicy.gates }}
{{- if .enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "fencegate.metadata" (list $ "") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "fencegate.selector" $ | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        {{- range $plan.ports }}
        - { protocol: TCP, port: {{ int .port }} }
        {{- end }}
      {{- with .clients }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- with .admin }}
    - ports:
        - { protocol: TCP, port: {{ int $plan.adminPort }} }
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
{{- if and $.Values.monitoring.podMonitor.enabled (not .admin) }}
{{- fail "networkPolicy.gates.admin is empty, so Prometheus couldn't read the metrics. Name its pods there" }}
{{- end }}
{{- else if or .clients .admin }}
{{- fail "networkPolicy.gates names clients, but is not enabled, so everybody could connect. Set networkPolicy.gates.enabled" }}
{{- end }}
{{- end }}
