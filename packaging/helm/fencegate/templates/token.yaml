{{- if not .Values.admin.existingSecret -}}
{{- $earlier := lookup "v1" "Secret" .Release.Namespace (include "fencegate.adminSecret" .) -}}
apiVersion: v1
kind: Secret
metadata:
  {{- include "fencegate.metadata" (list . "-admin") | nindent 2 }}
type: Opaque
data:
  {{ quote .Values.admin.secretKey }}: {{ dig "data" .Values.admin.secretKey (randAlphaNum 40 | b64enc) $earlier | quote }}
{{- end }}
