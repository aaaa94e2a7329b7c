{{/* Names and labels. */}}

{{/*
A Service's name begins with a letter and has no dot, and a StatefulSet's has at most 52 characters. A name that must be
changed for this gets a hash, so that two releases never share it.
*/}}
{{- define "fencegate.name" -}}
{{- $name := ternary .Release.Name (print .Release.Name "-" .Chart.Name) (contains .Chart.Name .Release.Name) -}}
{{- if .Values.fullnameOverride -}}
  {{- .Values.fullnameOverride -}}
{{- else if regexMatch "^[a-z][-a-z0-9]{0,49}$" $name -}}
  {{- $name -}}
{{- else -}}
  {{- $plain := regexReplaceAll "^([0-9])" (regexReplaceAll "[^a-z0-9]" (lower $name) "-") "gate-${1}" -}}
  {{- printf "%s-%s" (trunc 41 $plain | trimAll "-") (sha256sum $name | trunc 8) -}}
{{- end -}}
{{- end -}}

{{/* Only the gates have all three. The pods of the hooks are other components. */}}
{{- define "fencegate.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: gate
{{- end -}}

{{- define "fencegate.labels" -}}
app.kubernetes.io/name: {{ .Chart.Name | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | quote }}
{{- end -}}

{{/* Takes the root, the end of the name, and optionally further labels. */}}
{{- define "fencegate.metadata" -}}
{{- $root := first . -}}
name: {{ print (include "fencegate.name" $root) (index . 1) | quote }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- merge (include "fencegate.labels" $root | fromYaml) (slice . 2 | first | default dict) | toYaml | nindent 2 }}
{{- end -}}

{{- define "fencegate.serviceAccount" -}}
{{- .Values.serviceAccount.name | default (ternary (include "fencegate.name" .) "default" .Values.serviceAccount.create) -}}
{{- end -}}

{{- define "fencegate.adminSecret" -}}
{{- .Values.admin.existingSecret | default (print (include "fencegate.name" .) "-admin") -}}
{{- end -}}

{{- define "fencegate.image" -}}
{{- with .Values.image -}}
  {{- if regexMatch "[:@][^/]*$" .repository -}}
    {{- fail "image.repository has a tag or a digest. Put that into image.tag or image.digest" -}}
  {{- end -}}
  {{- if .digest -}}
    {{- printf "%s@%s" .repository .digest -}}
  {{- else -}}
    {{- /* `print` would write the tag 20260102 as 2.0260102e+07. */ -}}
    {{- printf "%s:%s" .repository (.tag | default $.Chart.AppVersion | toJson | trimAll "\"") -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{- define "fencegate.filesSecret" -}}
{{- include "fencegate.name" . }}-files
{{- end -}}

{{/* The host names of the Service, as JSON. The first ones work in all namespaces. */}}
{{- define "fencegate.serviceNames" -}}
{{- $name := include "fencegate.name" . }}{{ $inNamespace := print $name "." .Release.Namespace -}}
{{- list (print $inNamespace ".svc") (print $inNamespace ".svc.cluster.local") $inNamespace $name | toJson -}}
{{- end -}}

{{/* Takes a listener and the root. Gives the first name of the Service that the listener takes, or nothing. */}}
{{- define "fencegate.serviceNameFor" -}}
{{- $s3 := (first .).s3 }}{{ $domains := list -}}
{{- range include "fencegate.words" ($s3).domains | fromJsonArray -}}
  {{- $domains = append $domains (regexReplaceAll `\.?(:\d+)?$` (lower .) "") -}}
{{- end -}}
{{- range include "fencegate.serviceNames" (last .) | fromJsonArray -}}
  {{- if or (kindIs "invalid" $s3) (has . $domains) }}{{ . }}{{ break }}{{ end -}}
{{- end -}}
{{- end -}}

{{/* Takes a list, a single value or nothing, as the gate does. Gives a list of texts as JSON. */}}
{{- define "fencegate.words" -}}
{{- toStrings (. | default list) | toJson -}}
{{- end -}}
