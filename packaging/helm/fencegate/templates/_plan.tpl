{{/*
Reads the values, and gives as JSON what the other templates need:

  config     the gate's whole configuration
  etcd       whether the marks are in etcd
  claim      the PersistentVolumeClaim of the marks, without etcd
  record     the data of the ConfigMap that says where the marks are, and `recordKey`, the key with their kind
  replicas, ports, adminPort, grace, secrets
  files      for each key of the Secret with the files of configFile, the file's path on its host
  paths      all files and programs that the configuration names
  leases     the namespaces whose Leases the gate reads
  restart    a hash of all in the configuration that the running gate doesn't take
*/}}
{{- define "fencegate.plan" -}}
{{- $config := dict "reload_on_change" true -}}
{{- range $key, $value := deepCopy (.Values.config | default dict) -}}
  {{- if not (or (hasPrefix "x-" $key) (kindIs "invalid" $value)) }}{{ $_ := set $config $key $value }}{{ end -}}
{{- end -}}
{{- $plan := dict "config" $config "secrets" list "leases" list "files" dict "paths" list -}}
{{- include "fencegate.inspect" (list $plan "config" $config) -}}
{{- if .Values.configFile }}{{ include "fencegate.file" (list $plan .) }}{{ end -}}
{{- include "fencegate.inspect" (list $plan "importMarks" .Values.importMarks) -}}
{{- if not $config.listeners -}}
  {{- $_ := set $config "listeners" (include "fencegate.noListeners" . | fromYamlArray) -}}
{{- end -}}
{{- if ($config.log).file -}}
  {{- fail "config.log.file: a pod's log goes to standard error, where `kubectl logs` reads it. Remove this key" -}}
{{- end -}}
{{- range list "store" "ports" "grace" "leases" -}}
  {{- include (print "fencegate.plan." .) (list $plan $) -}}
{{- end -}}
{{- if and (eq (toString .Values.readiness) "unfenced") (not $plan.etcd) -}}
  {{- fail "readiness: unfenced needs the marks in etcd. Set config.store.kind to etcd, or remove this value" -}}
{{- end -}}
{{- $fixed := list $config.store $config.admin (($config.log).format | default "text") -}}
{{- $reloads := has (toString $config.reload_on_change | lower) (list "true" "yes" "on") -}}
{{- $_ := set $plan "restart" (ternary $fixed $config $reloads | toJson | sha256sum) -}}
{{- toJson $plan -}}
{{- end -}}

{{/* A gate needs a listener. This one forwards nothing. */}}
{{- define "fencegate.noListeners" -}}
- name: not-configured
  bind: ":8080"
  upstream: { url: "http://127.0.0.1:9" }
  unmatched: { reads: deny, writes: deny }
{{- end -}}

{{- define "fencegate.hintForInit" -}}
. A file of `fencegate init` needs no change if you give it with --set-file configFile=FILE: see "From `init` to the chart" in docs/kubernetes.md
{{- end -}}

{{/* Walks through a value. Collects the Secrets and paths that it names, and refuses secrets and what Helm may have misread. */}}
{{- define "fencegate.inspect" -}}
{{- $plan := index . 0 }}{{ $path := index . 1 }}{{ $value := index . 2 -}}
{{- if kindIs "map" $value -}}
  {{- range $key, $inner := $value }}{{ include "fencegate.inspect" (list $plan (print $path "." $key) $inner) }}{{ end -}}
{{- else if kindIs "slice" $value -}}
  {{- range $at, $inner := $value }}{{ include "fencegate.inspect" (list $plan (printf "%s[%d]" $path $at) $inner) }}{{ end -}}
{{- else if kindIs "string" $value -}}
  {{- if and (hasSuffix "_file" $path) (regexMatch "^/secrets/[^/]+/[^/]+$" $value) -}}
    {{- $_ := set $plan "secrets" (append $plan.secrets (base (dir $value)) | uniq | sortAlpha) -}}
  {{- end -}}
  {{- if or (include "fencegate.namesFile" $path) (hasSuffix ".credential_process[0]" $path) -}}
    {{- $_ := set $plan "paths" (append $plan.paths $value | uniq) -}}
  {{- end -}}
  {{- $literal := regexReplaceAll `\$\{\w+\}` $value "" -}}
  {{- $isAddress := regexMatch `\.(url|endpoints(\[\d+\])?)$` $path -}}
  {{- if or (and (hasSuffix ".password" $path) $literal) (and $isAddress (regexMatch `://[^/@]*:[^@]+@|[?&]password=[^&]` $literal)) -}}
    {{- fail (printf "%s has a password, which would be in a ConfigMap. Put it into a Secret, and write `password_file: /secrets/SECRET/KEY`" $path) -}}
  {{- end -}}
{{- else if kindIs "invalid" $value -}}
{{- else if hasSuffix ".password" $path -}}
  {{- include "fencegate.inspect" (list $plan $path (toString $value)) -}}
{{- else if regexMatch `\.match\.(headers\..*|query\..*|database|user|keys)$|\.(name|lock|resource|username|prefix)$` $path -}}
  {{- fail (printf "%s is a text, but Helm has read it as %s. Put it in quotes" $path (toJson $value)) -}}
{{- else if and (kindIs "float64" $value) (ge (float64 $value) 9007199254740992.0) -}}
  {{- fail (printf "%s: Helm rounds a number of this size. Put it in quotes" $path) -}}
{{- end -}}
{{- end -}}

{{/*
The pod takes the kind and the prefix from the record, which can't be changed. So a gate never starts in another place by
accident: not after `helm rollback`, and not with tools that skip the checks of _upgrade.tpl.
*/}}
{{- define "fencegate.plan.store" -}}
{{- $plan := first . }}{{ $root := last . }}{{ $values := $root.Values -}}
{{- $store := $plan.config.store | default dict -}}
{{- $kind := $store.kind | default "file" | toString | lower -}}
{{- $etcd := eq $kind "etcd" -}}
{{- $replicas := ternary (ternary 3 1 $etcd) (int $values.replicas) (kindIs "invalid" $values.replicas) -}}
{{- if $store.path -}}
  {{- fail (print "config.store.path: the chart sets the folder of the marks. Remove this key. For a volume of your own, set volume.existingClaim" (include "fencegate.hintForInit" .)) -}}
{{- else if $etcd -}}
  {{- if not $store.endpoints -}}
    {{- fail "config.store.endpoints is missing. List the URLs of etcd's members" -}}
  {{- end -}}
  {{- if ne ($store.active | default "all" | toString | lower) "all" -}}
    {{- fail "config.store.active: a gate that stands by is never ready, so an update would never finish. Remove this key: the chart runs all gates active" -}}
  {{- end -}}
  {{- $prefix := $store.prefix | default "/fencegate/default/" -}}
  {{- if regexMatch "[${}]" $prefix -}}
    {{- fail "config.store.prefix: the chart must know where the marks are. Write the prefix without variables and braces" -}}
  {{- end -}}
  {{- $_ := set $store "active" "all" -}}
  {{- $_ := set $store "prefix" (printf "${MARKS_PREFIX:-%s}" $prefix) -}}
  {{- $_ := set $plan.config "drain_delay" (dig "drain_delay" "5s" $plan.config) -}}
  {{- $_ := set $plan "recordKey" "etcd" -}}
  {{- $_ := set $plan "record" (dict "etcd" $kind "prefix" $prefix "place" (print "etcd below " $prefix)) -}}
{{- else if ne $kind "file" -}}
  {{- fail (printf "config.store.kind is %q, but the marks must outlast a pod. Write `etcd`, or remove the key for a volume" $kind) -}}
{{- else if omit $store "kind" "id" -}}
  {{- fail (printf "config.store has %s, which is for etcd. Add `kind: etcd`" (omit $store "kind" "id" | keys | sortAlpha | first)) -}}
{{- else if gt $replicas 1 -}}
  {{- fail (printf "replicas is %d, but gates can share their marks only in etcd. Set config.store.kind to etcd and list config.store.endpoints, or run one gate" $replicas) -}}
{{- else -}}
  {{- $claim := $values.volume.existingClaim | default (print (include "fencegate.name" $root) "-marks") -}}
  {{- /* Not the volume's root: that belongs to root, and may have lost+found. */ -}}
  {{- $_ := set $store "path" "/var/lib/fencegate/marks" -}}
  {{- $_ := set $plan "claim" $claim -}}
  {{- $_ := set $plan "recordKey" (print "volume." $claim) -}}
  {{- $_ := set $plan "record" (dict $plan.recordKey $kind "place" (print "the volume " $claim)) -}}
{{- end -}}
{{- if and $values.importMarks (gt $replicas 0) -}}
  {{- fail "importMarks needs `replicas: 0`, because no gate may run during an import. After the import, remove importMarks" -}}
{{- end -}}
{{- $_ := set $store "kind" (printf "${MARKS_KIND:-%s}" $kind) -}}
{{- $_ := set $plan.config "store" $store -}}
{{- $_ := set $plan "etcd" $etcd -}}
{{- $_ := set $plan "replicas" $replicas -}}
{{- end -}}

{{- define "fencegate.plan.ports" -}}
{{- $plan := first . }}{{ $values := (last .).Values -}}
{{- $admin := $plan.config.admin | default dict -}}
{{- if $admin.token_file -}}
  {{- fail (print "config.admin.token_file: the chart sets this file. Remove the key. For a token of your own, set admin.existingSecret" (include "fencegate.hintForInit" .)) -}}
{{- else if eq (toString $admin.open_reads) "true" -}}
  {{- fail (print "config.admin.open_reads needs a loopback address, but the probes come from outside the pod. Remove this key" (include "fencegate.hintForInit" .)) -}}
{{- end -}}
{{- if and ($admin.tls).client_ca_file (not $values.admin.healthOptions) -}}
  {{- fail "config.admin.tls.client_ca_file: the probes need a client certificate too. Set admin.healthOptions to the options --cert-file, --key-file, --ca-file and --server-name, or remove this key: the token protects the admin address" -}}
{{- end -}}
{{- $host := "0.0.0.0" -}}
{{- range $plan.config.listeners }}{{ if hasPrefix "[" (toString .bind) }}{{ $host = "[::]" }}{{ end }}{{ end -}}
{{- $_ := set $admin "bind" ($admin.bind | default (print $host ":9901")) -}}
{{- $_ := set $admin "token_file" "/run/fencegate/token" -}}
{{- $_ := set $plan.config "admin" $admin -}}
{{- $adminPort := include "fencegate.port" (list "config.admin.bind" $admin.bind) -}}
{{- $users := dict $adminPort "the admin address (config.admin.bind)" -}}
{{- $ports := list }}{{ $names := list "admin" -}}
{{- range $at, $listener := $plan.config.listeners -}}
  {{- $key := printf "config.listeners[%d].bind" $at -}}
  {{- $port := include "fencegate.port" (list $key .bind) -}}
  {{- with get $users $port }}{{ fail (printf "%s: %s has port %s too. Choose another port" $key . $port) }}{{ end -}}
  {{- $_ := set $users $port (print "the listener " .name) -}}
  {{- /* A port's name has at most 15 characters, a letter among them, and hyphens only between others. */ -}}
  {{- $name := regexReplaceAll "[^a-z0-9]+" (lower .name) "-" | trunc 15 | trimAll "-" -}}
  {{- if or (has $name $names) (hasPrefix "port-" $name) (not (regexMatch "[a-z]" $name)) }}{{ $name = print "port-" $port }}{{ end -}}
  {{- $names = append $names $name -}}
  {{- $ports = append $ports (dict "name" $name "port" (atoi $port) "listener" .name) -}}
{{- end -}}
{{- $_ := set $plan "ports" $ports -}}
{{- $_ := set $plan "adminPort" (atoi $adminPort) -}}
{{- end -}}

{{/* Takes a key and its address. */}}
{{- define "fencegate.port" -}}
{{- $bind := toString (last .) -}}
{{- $port := regexFind "[0-9]+$" $bind | atoi -}}
{{- if not (and (regexMatch `^(|\*|0\.0\.0\.0|\[[0:]+\]):[0-9]+$` $bind) (ge $port 1) (le $port 65535)) -}}
  {{- fail (printf "%s is %q, but in a pod the gate must listen on all addresses and a fixed port. Write \":%d\", or \"[::]:%[3]d\" for IPv6 too" (first .) $bind (ternary $port 8080 (and (ge $port 1) (le $port 65535)))) -}}
{{- end -}}
{{- $port -}}
{{- end -}}

{{/* The longest stop, with the gate's own defaults. */}}
{{- define "fencegate.plan.grace" -}}
{{- $plan := first . }}{{ $given := (last .).Values.terminationGracePeriodSeconds | int }}{{ $config := $plan.config -}}
{{- $timeout := 0 -}}
{{- if hasKey $config "shutdown_timeout" -}}
  {{- $timeout = include "fencegate.ms" (list "config.shutdown_timeout" $config.shutdown_timeout $given) -}}
{{- else -}}
  {{- range $at, $listener := $config.listeners -}}
    {{- $follows := has (.protocol | default "http" | toString | lower) (list "http" "redis") -}}
    {{- $key := ternary "response_timeout" "settle_after" (and $follows (not .upstream.settle_after)) -}}
    {{- $path := printf "config.listeners[%d].upstream.%s" $at $key -}}
    {{- $timeout = max $timeout (add 15000 (include "fencegate.ms" (list $path (get .upstream $key | default "60s") $given))) -}}
  {{- end -}}
{{- end -}}
{{- $delay := include "fencegate.ms" (list "config.drain_delay" (dig "drain_delay" "1s" $config) $given) -}}
{{- $stop := div (add $delay $timeout 999) 1000 -}}
{{- if and $given (le $given $stop) -}}
  {{- fail (printf "terminationGracePeriodSeconds is %d, but a stop can take %d s, and a gate that is killed makes new holders wait. Remove this value, or lower config.shutdown_timeout" $given $stop) -}}
{{- end -}}
{{- $_ := set $plan "grace" ($given | default (add $stop 5)) -}}
{{- end -}}

{{/* Takes a key, its duration, and the user's grace period. With that, a duration from a variable counts as 0. */}}
{{- define "fencegate.ms" -}}
{{- $key := index . 0 }}{{ $text := index . 1 | toString -}}
{{- $term := `([0-9]*\.?[0-9]+) *([a-zµμ]+) *` -}}
{{- $ms := 0.0 -}}
{{- if contains "${" $text -}}
  {{- if not (index . 2) -}}
    {{- fail (printf "%s has a variable, so the chart can't tell how long a stop takes. Write the duration itself, or set terminationGracePeriodSeconds" $key) -}}
  {{- end -}}
{{- else -}}
  {{- $wrong := printf "%s: %q is not a duration; write a number and its unit, as 500ms, 3s, 2m or 1h" $key $text -}}
  {{- if not (regexMatch (printf "^ *(pt *)?(%s)+$" $term) (lower $text)) }}{{ fail $wrong }}{{ end -}}
  {{- $units := dict "w|weeks?" 604800000 "d|days?" 86400000 "h|hrs?|hours?" 3600000 "m|mins?|minutes?" 60000 "s|secs?|seconds?" 1000 "ms|msecs?|millis|milliseconds?" 1 "[uµμ]s" 0.001 "ns" 0.000001 -}}
  {{- range $one := regexFindAll $term (lower $text) -1 -}}
    {{- $factor := 0 -}}
    {{- range $names, $size := $units -}}
      {{- if regexMatch (printf "^(%s)$" $names) (regexReplaceAll $term $one "${2}") }}{{ $factor = $size }}{{ end -}}
    {{- end -}}
    {{- if not $factor }}{{ fail $wrong }}{{ end -}}
    {{- $ms = addf $ms (mulf (regexReplaceAll $term $one "${1}") $factor) -}}
  {{- end -}}
{{- end -}}
{{- ceil $ms | int64 -}}
{{- end -}}

{{- define "fencegate.plan.leases" -}}
{{- $plan := first . }}{{ $root := last . -}}
{{- range $at, $lock := $plan.config.locks -}}
  {{- $url := .url | default "" | toString -}}
  {{- if and (hasPrefix "kubernetes://" (lower $url)) (not (regexMatch "[?&]kubeconfig=" $url)) -}}
    {{- $namespace := regexReplaceAll "^[^/]*//([^/?]*).*" $url "${1}" | default $root.Release.Namespace -}}
    {{- if and $root.Values.rbac.create (contains "$" $namespace) -}}
      {{- fail (printf "config.locks[%d].url has a variable, so the chart can't give the right to read these Leases. Write the namespace itself, or set rbac.create to false" $at) -}}
    {{- end -}}
    {{- $_ := set $plan "leases" (append $plan.leases $namespace | uniq) -}}
  {{- end -}}
{{- end -}}
{{- end -}}
