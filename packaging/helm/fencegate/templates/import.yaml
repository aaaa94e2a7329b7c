{{- with .Values.importMarks -}}
{{- $plan := include "fencegate.plan" $ | fromJson -}}
{{- $name := include "fencegate.name" $ -}}
{{- with .export -}}
{{- $id := $plan.config.store.id | default "" | toString -}}
{{- if not (hasPrefix "{" .) -}}
  {{- fail "importMarks.export is not the text of an export. Run `fencegate store export -c FILE marks.jsonl`, and give that file with --set-file importMarks.export=marks.jsonl" -}}
{{- else if not (or (contains $id .) (contains "${" $id)) -}}
  {{- fail (printf "importMarks.export lacks the id %s, so no gate would start. Export the marks again, from the folder with this id" $id) -}}
{{- else if gt (len .) 500000 -}}
  {{- fail "importMarks.export has more than 500 kB, which is too large for a release of Helm. Copy the stopped gate's folder to `marks` on a volume, and set importMarks.claim. For etcd, run `fencegate store import` on the host" -}}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "fencegate.hook" (list $ "import" "post-install,post-upgrade") | nindent 2 }}
    helm.sh/hook-weight: "-1"
binaryData:
  marks.jsonl: {{ b64enc . | quote }}
---
{{ end -}}
apiVersion: v1
kind: Pod
metadata:
  {{- include "fencegate.hook" (list $ "import" "post-install,post-upgrade") | nindent 2 }}
spec:
  restartPolicy: Never
  serviceAccountName: {{ include "fencegate.serviceAccount" $ | quote }}
  automountServiceAccountToken: {{ not (empty $plan.leases) }}
  {{- include "fencegate.pod.shared" (list $plan $) | nindent 2 }}
  {{- if not .export }}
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
    {{- include "fencegate.volumes" (list $plan $ $name) | nindent 4 }}
    {{- include "fencegate.tokenVolume" $ | nindent 4 }}
    {{- if .export }}
    - { name: export, configMap: { name: {{ print $name "-import" | quote }} } }
    {{- else }}
    - { name: export, emptyDir: {} }
    {{- end }}
    {{- with .claim }}
    - { name: earlier, persistentVolumeClaim: { claimName: {{ quote . }} } }
    {{- end }}
    {{- with $plan.claim }}
    - { name: marks, persistentVolumeClaim: { claimName: {{ quote . }} } }
    {{- end }}
{{- end }}
