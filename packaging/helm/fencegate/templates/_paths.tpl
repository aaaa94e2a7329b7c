{{/* Which keys name a file, and which files a pod has. Each question gives "yes", or nothing. */}}

{{/* Takes the path of a key. Under `match`, the user chooses the names of the keys. */}}
{{- define "fencegate.namesFile" -}}
{{- if and (hasSuffix "_file" .) (not (contains ".match." .)) }}yes{{ end -}}
{{- end -}}

{{/* Takes the root and a file. */}}
{{- define "fencegate.isMounted" -}}
{{- if or (regexMatch "^/secrets/[^/]+/[^/]+$" (last .)) (include "fencegate.isInExtraVolume" .) }}yes{{ end -}}
{{- end -}}

{{/* Takes the root and a file. */}}
{{- define "fencegate.isInExtraVolume" -}}
{{- $file := print (clean (last .)) "/" }}{{ $isInside := false -}}
{{- range (first .).Values.extraVolumeMounts -}}
  {{- $isInside = or $isInside (hasPrefix (print (clean (toString .mountPath)) "/") $file) -}}
{{- end -}}
{{- if $isInside }}yes{{ end -}}
{{- end -}}

{{/* Takes the root and a file or a program. Only the image can have it, if no volume, variable or webhook may. */}}
{{- define "fencegate.mustBeInImage" -}}
{{- $file := last . -}}
{{- $isOfCluster := regexMatch `^/var/run/secrets/|^/run/fencegate/token$|^~|\$\{` $file -}}
{{- $isOnVolume := and (first .).Values.volume.existingClaim (regexMatch `^(/var/lib/fencegate/|[^/])` $file) -}}
{{- if not (or $isOfCluster $isOnVolume (include "fencegate.isMounted" .)) }}yes{{ end -}}
{{- end -}}
