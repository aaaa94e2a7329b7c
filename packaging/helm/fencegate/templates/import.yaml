{{- with .Values.importMarks -}}
{{- $plan := include "fencegate.plan" $ | fromJson -}}
apiVersion: v1
kind: Pod
metadata:
  {{- include "fencegate.hook" (list $ "import" "post-install,post-upgrade") | nindent 2 }}
spec:
  restartPolicy: Never
  serviceAccountName: {{ include "fencegate.serviceAccount" $ | quote }}
  automountServiceAccountToken: {{ not (empty $plan.leases) }}
  {{- include "fencegate.pod.shared" (list $plan $) | nindent 2 }}
  initContainers:
    - name: export
      {{- if .claim }}
      args: [store, export, --folder, /earlier/marks, /export/marks.jsonl]
      {{- else }}
      args: [store, export, -c, /etc/fencegate/earlier.yaml, /export/marks.jsonl]
      {{- end }}
      {{- include "fencegate.container" (list $plan $ false) | nindent 6 }}
        - { name: export, mountPath: /export }
        {{- if .claim }}
        - { name: earlier, mountPath: /earlier }
        {{- end }}
  containers:
    - name: import
      args: [store, import, -c, /etc/fencegate/fencegate.yaml, /export/marks.jsonl]
      {{- include "fencegate.container" (list $plan $ true) | nindent 6 }}
        - { name: token, mountPath: /run/fencegate, readOnly: true }
        - { name: export, mountPath: /export }
        {{- if $plan.claim }}
        - { name: marks, mountPath: /var/lib/fencegate }
        {{- end }}
  volumes:
    {{- include "fencegate.volumes" (list $plan $ (include "fencegate.name" $)) | nindent 4 }}
    {{- include "fencegate.tokenVolume" $ | nindent 4 }}
    - { name: export, emptyDir: {} }
    {{- with .claim }}
    - { name: earlier, persistentVolumeClaim: { claimName: {{ quote . }} } }
    {{- end }}
    {{- with $plan.claim }}
    - { name: marks, persistentVolumeClaim: { claimName: {{ quote . }} } }
    {{- end }}
{{- end }}
