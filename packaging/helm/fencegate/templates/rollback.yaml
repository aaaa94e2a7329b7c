{{- /*
Helm renders nothing for a rollback, so fencegate.checkUpgrade doesn't see it. This hook belongs to the revision that the
rollback returns to, and compares it with the present one.
*/ -}}
{{- if .Values.checkBeforeUpgrade -}}
{{- $plan := include "fencegate.plan" . | fromJson -}}
{{- $name := include "fencegate.name" . -}}
apiVersion: v1
kind: Pod
metadata:
  {{- include "fencegate.hook" (list . "rollback" "pre-rollback") | nindent 2 }}
spec:
  restartPolicy: Never
  {{- if not .Values.serviceAccount.create }}
  serviceAccountName: {{ include "fencegate.serviceAccount" . | quote }}
  {{- end }}
  automountServiceAccountToken: false
  {{- include "fencegate.pod.shared" (list $plan .) | nindent 2 }}
  {{- with (.Values.affinity).nodeAffinity }}
  affinity: { nodeAffinity: {{ toJson . }} }
  {{- end }}
  containers:
    - name: rollback
      image: {{ include "fencegate.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      securityContext: {{- toYaml .Values.securityContext | nindent 8 }}
      resources: {{- toYaml .Values.resources | nindent 8 }}
      env:
        - { name: POD, value: {{ include "fencegate.pod.hash" (list $plan .) | quote }} }
        - { name: NAMING, value: {{ include "fencegate.namingHashes" $plan | quote }} }
        - { name: POD_NOW, valueFrom: { configMapKeyRef: { name: {{ quote $name }}, key: pod } } }
        - { name: NAMING_NOW, valueFrom: { configMapKeyRef: { name: {{ quote $name }}, key: naming } } }
      command:
        - /bin/sh
        - -c
        - |
          [ "$POD" = "$POD_NOW" ] && exit 0
          for back in $NAMING; do
            for now in $NAMING_NOW; do
              [ "${back%%:*}" = "${now%%:*}" ] || continue
              case $back in "$now"*) continue ;; esac
              case $now in "$back"*) continue ;; esac
              echo "this rollback restarts the gates and may rename resources, so old tokens could pass." \
                "Roll back one revision at a time: see \"Renaming resources\" in docs/kubernetes.md"
              exit 1
            done
          done
{{- end }}
