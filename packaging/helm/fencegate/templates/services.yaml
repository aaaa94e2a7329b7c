{{- $plan := include "fencegate.plan" . | fromJson -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "fencegate.metadata" (list . "") | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "fencegate.selector" . | nindent 4 }}
  ports:
    {{- range $plan.ports }}
    - { name: {{ quote .name }}, port: {{ int .port }}, targetPort: {{ int .port }} }
    {{- end }}
  {{- with .Values.service.spec }}{{ toYaml . | nindent 2 }}{{ end }}
---
# A Service of its own, so that a load balancer for the listeners doesn't publish the admin address.
apiVersion: v1
kind: Service
metadata:
  {{- include "fencegate.metadata" (list . "-admin") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "fencegate.selector" . | nindent 4 }}
  ports:
    - { name: admin, port: {{ int $plan.adminPort }}, targetPort: admin }
