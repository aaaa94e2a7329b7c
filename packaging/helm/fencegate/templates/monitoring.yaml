{{- $plan := include "fencegate.plan" . | fromJson -}}
{{- with .Values.monitoring.podMonitor }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "fencegate.metadata" (list $ "" .labels) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "fencegate.selector" $ | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      path: /metrics
      interval: {{ quote .interval }}
      authorization:
        credentials: { name: {{ include "fencegate.adminSecret" $ | quote }}, key: {{ quote $.Values.admin.secretKey }} }
      {{- if $plan.config.admin.tls }}
      scheme: https
      tlsConfig: {{ .tlsConfig | default nil | required "monitoring.podMonitor.tlsConfig is empty, but the admin address has TLS. Set its `ca` and `serverName`" | toJson }}
      {{- end }}
      # The alerts need one job for the gates that share their marks, whose name starts with fencegate.
      relabelings:
        - { action: replace, targetLabel: job, replacement: fencegate/{{ $.Release.Namespace }}/{{ $.Release.Name }} }
{{- end }}
{{- end }}
{{- with .Values.monitoring.prometheusRule }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "fencegate.metadata" (list $ "" .labels) | nindent 2 }}
spec:
  {{- $alerts := $.Files.Get "monitoring/alerts.yaml" | replace "systemctl status fencegate" "kubectl describe pod" }}
  {{- with .manualUrl }}{{ $alerts = replace `runbook_url: "` (printf `runbook_url: "%s/` (trimSuffix "/" .)) $alerts }}{{ end }}
  {{- $alerts | nindent 2 }}
{{- end }}
{{- end }}
{{- with .Values.monitoring.dashboard }}
{{- if .enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "fencegate.metadata" (list $ "-dashboard" .labels) | nindent 2 }}
data:
  fencegate.json: |
    {{- $.Files.Get "monitoring/grafana.json" | nindent 4 }}
{{- end }}
{{- end }}
