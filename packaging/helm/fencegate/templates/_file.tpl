{{/*
Reads configFile, which was written for a gate on a host, and adds its sections to the plan's `config`. It replaces what
belongs to that host: the addresses to listen on, the folder of the marks, the admin token, the log file, and the paths of
files. It never changes who may connect. Takes the plan and the root.
*/}}
{{- define "fencegate.file" -}}
{{- $plan := first . }}{{ $root := last . }}{{ $own := $root.Values.config | default dict -}}
{{- if $own.listeners -}}
  {{- fail "configFile and config.listeners both have listeners. Remove config.listeners, and write them into the file" -}}
{{- end -}}
{{- $whole := include "fencegate.file.parse" $root.Values.configFile | fromJson -}}
{{- $file := dict -}}
{{- range $key, $value := $whole -}}
  {{- $isReplaced := or (get $own $key) (kindIs "bool" (get $own $key)) -}}
  {{- if not (or $isReplaced (hasPrefix "x-" $key) (kindIs "invalid" $value)) }}{{ $_ := set $file $key $value }}{{ end -}}
{{- end -}}
{{- range $section, $keys := dict "store" (list "path") "admin" (list "bind" "token_file" "open_reads") "log" (list "file") -}}
  {{- range $keys }}{{ $_ := unset (get $file $section | default dict) . }}{{ end -}}
{{- end -}}
{{- range $file.listeners }}{{ include "fencegate.file.listener" (list . $root) }}{{ end -}}

{{- $found := dict "places" list -}}
{{- include "fencegate.file.walk" (list $found $root "configFile" $file) -}}
{{- include "fencegate.file.intoSecret" (list $plan $root $found.places) -}}
{{- include "fencegate.inspect" (list $plan "configFile" $file) -}}
{{- range $key, $value := $file }}{{ $_ := set $plan.config $key $value }}{{ end -}}
{{- include "fencegate.file.marksId" (list $plan $whole.store $own.store) -}}
{{- end -}}

{{/* Takes the text. `fromYaml` gives its error as the key Error. */}}
{{- define "fencegate.file.parse" -}}
{{- $file := fromYaml . -}}
{{- $cure := "Run `fencegate check -c FILE`, and give that file with --set-file configFile=FILE" -}}
{{- if $file.Error -}}
  {{- fail (print "configFile is not the text of a configuration. " $cure) -}}
{{- else if not (and $file.listeners (kindIs "slice" $file.listeners)) -}}
  {{- fail (print "configFile has no listeners. " $cure) -}}
{{- end -}}
{{- range $at, $listener := $file.listeners -}}
  {{- if not (and (kindIs "map" .) (hasKey . "name") .bind (kindIs "map" .upstream)) -}}
    {{- fail (printf "configFile.listeners[%d] needs name, bind and upstream. %s" $at $cure) -}}
  {{- end -}}
{{- end -}}
{{- toJson $file -}}
{{- end -}}

{{/*
The chart can't see whether the host has marks. With an id, no gate starts before they are imported. Takes the plan, the
file's `store`, and that of `config`.
*/}}
{{- define "fencegate.file.marksId" -}}
{{- $plan := index . 0 }}{{ $ofFile := index . 1 | default dict }}{{ $own := index . 2 | default dict -}}
{{- $id := $own.id | default $ofFile.id -}}
{{- $staysInEtcd := and (eq (toString $ofFile.kind | lower) "etcd") (not $own) -}}
{{- if $id -}}
  {{- $_ := set $plan.config "store" (set ($plan.config.store | default dict) "id" $id) -}}
{{- else if not $staysInEtcd -}}
  {{- fail "configFile has no store.id, so a gate could start without the host's marks, and old tokens would pass. On that host, run `fencegate store identify -c FILE`, and add the printed key to the file. If no gate has ever run there, use `fencegate store create -c FILE`" -}}
{{- end -}}
{{- end -}}

{{/* Takes a listener and the root. In a pod it listens on all addresses, so only `allow` still keeps hosts out. */}}
{{- define "fencegate.file.listener" -}}
{{- $listener := first . }}{{ $bind := toString $listener.bind -}}
{{- $allowed := include "fencegate.words" ($listener.allow).cidr | fromJsonArray -}}
{{- $others := list -}}
{{- range $allowed }}{{ if not (regexMatch `^(127\.|::1(/128)?$)` .) }}{{ $others = append $others . }}{{ end }}{{ end -}}
{{- if and $allowed (not $others) -}}
  {{- fail (printf "configFile: the listener %v lets in only its own host, so no other pod could connect. Write the network of the jobs' pods into its allow.cidr. For a new file, give that network to `fencegate init --jobs`" $listener.name) -}}
{{- end -}}
{{- if regexMatch `^(localhost|[0-9.]+|\[[0-9a-fA-F:.]+\]):[0-9]+$` $bind -}}
  {{- if not (or $allowed (regexMatch `^(0\.0\.0\.0|\[[0:]+\]):` $bind)) -}}
    {{- fail (printf "configFile: only hosts that reach %s can use the listener %v now, but in the cluster each pod could. Add `allow: { cidr: [NETWORK] }` to it, with the network of the jobs' pods" $bind $listener.name) -}}
  {{- end -}}
  {{- $_ := set $listener "bind" (print (ternary "[::]" "" (hasPrefix "[" $bind)) (regexFind ":[0-9]+$" $bind)) -}}
{{- end -}}
{{- if kindIs "map" $listener.s3 -}}
  {{- $domains := include "fencegate.words" $listener.s3.domains | fromJsonArray -}}
  {{- $_ := set $listener.s3 "domains" (concat $domains (include "fencegate.serviceNames" (last .) | fromJsonArray) | uniq) -}}
{{- end -}}
{{- end -}}

{{/*
Finds each key that names a file of the host, and refuses what no copy can bring into a pod. Takes the result, the root, the
path of a value, and the value.
*/}}
{{- define "fencegate.file.walk" -}}
{{- $found := index . 0 }}{{ $root := index . 1 }}{{ $path := index . 2 }}{{ $value := index . 3 -}}
{{- if kindIs "map" $value -}}
  {{- range $key, $inner := $value -}}
    {{- $innerPath := print $path "." $key -}}
    {{- if not (and (include "fencegate.namesFile" $innerPath) (kindIs "string" $inner)) -}}
      {{- include "fencegate.file.walk" (list $found $root $innerPath $inner) -}}
    {{- else if include "fencegate.file.needsCopy" (list $root $innerPath $inner) -}}
      {{- $_ := set $found "places" (append $found.places (dict "section" $value "key" $key "file" (clean $inner))) -}}
    {{- end -}}
  {{- end -}}
{{- else if kindIs "slice" $value -}}
  {{- range $at, $inner := $value }}{{ include "fencegate.file.walk" (list $found $root (printf "%s[%d]" $path $at) $inner) }}{{ end -}}
{{- else if and (regexMatch `\.(url|sts_url|endpoints(\[\d+\])?)$` $path) (kindIs "string" $value) -}}
  {{- include "fencegate.file.checkUrl" (list $root $path $value) -}}
{{- else if and (regexMatch `\.(credential_process|database|user)\[` $path) (not (kindIs "string" $value)) -}}
  {{- fail (printf "%s is a text, but Helm has read it as %s. Put it in quotes" $path (toJson $value)) -}}
{{- end -}}
{{- end -}}

{{/* Takes the root, the path of a key, and its file. Gives nothing if the pod has that file. */}}
{{- define "fencegate.file.needsCopy" -}}
{{- $root := index . 0 }}{{ $path := index . 1 }}{{ $file := index . 2 -}}
{{- /* EKS mounts this folder in each pod whose service account has a role. */ -}}
{{- if or (include "fencegate.isMounted" (list $root $file)) (hasPrefix "/var/run/secrets/eks.amazonaws.com/" $file) -}}
{{- else if or (not (isAbs $file)) (contains "${" $file) -}}
  {{- fail (printf "%s is %q, so the chart can't tell which file that is. Write the whole path, without variables" $path $file) -}}
{{- else if hasSuffix ".web_identity.token_file" $path -}}
  {{- fail (printf "%s: no pod has %s, and a copy of this token would expire. Give the pod its own token at this path: a projected serviceAccountToken in extraVolumes, and %s in extraVolumeMounts" $path $file (dir $file)) -}}
{{- else if regexMatch `[,="'[:cntrl:]]` $file -}}
  {{- fail (printf "%s is %q, but kubectl can't read a path with a comma, a quote or =. Move the file, and write its new path" $path $file) -}}
{{- else -}}
  yes
{{- end -}}
{{- end -}}

{{/* Takes the root, the path of a key, and its URL. No error shows the URL, which may have a password. */}}
{{- define "fencegate.file.checkUrl" -}}
{{- $root := index . 0 }}{{ $path := index . 1 }}{{ $url := index . 2 -}}
{{- if regexMatch `(?i)^[^/]*//([^/?]*[@,])?(localhost|127(\.\d+){3}|0\.0\.0\.0|\[::1?\])([:,/?]|$)` $url -}}
  {{- fail (printf "%s has a loopback address, which in a pod is the pod itself. Write an address at which pods reach that server" $path) -}}
{{- end -}}
{{- $start := `(?i)^unix:|[?&][\w-]*(ca|cert|certs|key|file|kubeconfig|socket)=` -}}
{{- range regexFindAll (printf `(%s)[^&?]+` $start) (replace "%2F" "/" $url) -1 -}}
  {{- $file := regexReplaceAll $start . "" -}}
  {{- if and (contains "/" $file) (not (include "fencegate.isInExtraVolume" (list $root $file))) -}}
    {{- fail (printf "%s names %s, which no pod has. Mount it with extraVolumes and extraVolumeMounts. For a store's certificates, you can also use the keys under upstream.tls" $path $file) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/*
Points each of these places to the Secret with the host's files, and notes its keys in the plan. A key is the name of its file.
If two files would share a key, both get a hash. Takes the plan, the root, and the places.
*/}}
{{- define "fencegate.file.intoSecret" -}}
{{- $plan := index . 0 }}{{ $secret := include "fencegate.filesSecret" (index . 1) }}{{ $places := index . 2 -}}
{{- $namesakes := dict -}}
{{- range $places -}}
  {{- $_ := set . "name" (regexReplaceAll `^\.\.|[^-._a-zA-Z0-9]` (base .file) "_" | trunc 240) -}}
  {{- $_ := set $namesakes .name (append (get $namesakes .name | default list) .file | uniq) -}}
{{- end -}}
{{- range $places -}}
  {{- $key := ternary .name (print .name "-" (sha256sum .file | trunc 8)) (eq (len (get $namesakes .name)) 1) -}}
  {{- $_ := set $plan.files $key .file -}}
  {{- $_ := set .section .key (printf "/secrets/%s/%s" $secret $key) -}}
{{- end -}}
{{- end -}}

{{/*
The command that makes or updates that Secret. Without --server-side, kubectl would copy the secrets into an annotation.
Takes the plan and the root.
*/}}
{{- define "fencegate.file.command" -}}
{{- $root := last . -}}
kubectl -n {{ $root.Release.Namespace }} create secret generic {{ include "fencegate.filesSecret" $root }} \
{{- range $key, $file := (first .).files }}
  --from-file='{{ $key }}={{ $file }}' \
{{- end }}
  --dry-run=client -o yaml | kubectl apply --server-side -f -
{{- end -}}

{{/* Refuses a pod that would lack its marks or its files. Takes the plan and the root. */}}
{{- define "fencegate.file.checkCluster" -}}
{{- $plan := first . }}{{ $root := last . }}{{ $values := $root.Values }}{{ $namespace := $root.Release.Namespace -}}
{{- /* In a cluster, even an empty list has keys. Under `helm template` it has none. */ -}}
{{- if and $values.configFile (lookup "v1" "ConfigMap" $namespace "") -}}
  {{- if and $plan.claim $plan.replicas (not (lookup "v1" "PersistentVolumeClaim" $namespace $plan.claim)) -}}
    {{- fail (printf "the volume %s doesn't exist yet, so the gate would lack its marks. Install with --set replicas=0, and import them, as \"From `init` to the chart\" in docs/kubernetes.md says" $plan.claim) -}}
  {{- end -}}
  {{- $secret := include "fencegate.filesSecret" $root -}}
  {{- $present := (lookup "v1" "Secret" $namespace $secret).data | default dict -}}
  {{- $startsPods := or $plan.replicas $values.importMarks (and $root.Release.IsUpgrade $values.checkBeforeUpgrade) -}}
  {{- range $key, $file := $plan.files -}}
    {{- if and $startsPods (not (hasKey $present $key)) -}}
      {{- fail (printf "no pod has %s, because the Secret %s lacks it. Run this on the host of that file, and try again:\n\n%s\n" $file $secret (include "fencegate.file.command" (list $plan $root))) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}
