{{- /*
A template can't see what an image has, so a pod looks for the files and programs that the chart doesn't mount.
It needs no other object, because a Secret may be made after the release.
*/ -}}
{{- $plan := include "fencegate.plan" . | fromJson -}}
{{- $wanted := list -}}
{{- range $plan.paths }}{{ if include "fencegate.mustBeInImage" (list $ .) }}{{ $wanted = append $wanted . }}{{ end }}{{ end -}}
{{- if and $wanted .Values.checkBeforeUpgrade -}}
apiVersion: v1
kind: Pod
metadata:
  {{- include "fencegate.hook" (list . "paths" "pre-install,pre-upgrade") | nindent 2 }}
    helm.sh/hook-weight: "-2"
spec:
  restartPolicy: Never
  {{- /* The account may have the secrets for the image. */}}
  {{- $account := include "fencegate.serviceAccount" . }}
  {{- if or (not .Values.serviceAccount.create) (lookup "v1" "ServiceAccount" .Release.Namespace $account) }}
  serviceAccountName: {{ quote $account }}
  {{- end }}
  automountServiceAccountToken: false
  {{- include "fencegate.pod.shared" (list $plan .) | nindent 2 }}
  {{- with (.Values.affinity).nodeAffinity }}
  affinity: { nodeAffinity: {{ toJson . }} }
  {{- end }}
  containers:
    - name: paths
      image: {{ include "fencegate.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      securityContext: {{- toYaml .Values.securityContext | nindent 8 }}
      resources: {{- toYaml .Values.resources | nindent 8 }}
      command:
        - /bin/sh
        - -c
        - |
          for path; do
            if [ -e "$path" ] || command -v "$path" > /dev/null; then continue; fi
            echo "no pod has $path. Put a file into a Secret, and write /secrets/SECRET/KEY. For the files of fencegate init," \
              "use --set-file configFile=fence.yaml. A program must be in your image, or in extraVolumeMounts." \
              "If a webhook adds this path, set checkBeforeUpgrade to false"
            exit 1
          done
        - paths
      args: {{ toJson $wanted }}
{{- end }}
