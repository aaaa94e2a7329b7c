{{/*
Refuses an upgrade after which an old holder's token could pass. Takes the plan, the root, and the hash of the gates' pod.
`lookup` finds nothing under `helm template`.
*/}}
{{- define "fencegate.checkUpgrade" -}}
{{- $plan := index . 0 }}{{ $root := index . 1 }}{{ $pod := index . 2 -}}
{{- $name := include "fencegate.name" $root }}{{ $namespace := $root.Release.Namespace -}}
{{- $running := lookup "v1" "ConfigMap" $namespace $name -}}
{{- $before := dig "data" "fencegate.yaml" "" $running | fromYaml -}}
{{- $none := include "fencegate.noListeners" $root | fromYamlArray | toJson -}}
{{- $wasConfigured := and $before.listeners (ne (toJson $before.listeners) $none) -}}
{{- if and $wasConfigured (eq (toJson $plan.config.listeners) $none) -}}
  {{- fail "config.listeners is empty, so the gate would refuse all requests. Give your values again with -f FILE, or add --reuse-values" -}}
{{- end -}}

{{- /* By its labels, because fullnameOverride may have changed. */ -}}
{{- range (lookup "v1" "ConfigMap" $namespace "").items -}}
  {{- $labels := .metadata.labels | default dict -}}
  {{- $isOurs := and (eq (get $labels "app.kubernetes.io/instance") $root.Release.Name) (eq (get $labels "app.kubernetes.io/name") $root.Chart.Name) -}}
  {{- if not (and $isOurs (.data).place) }}{{ continue }}{{ end -}}
  {{- $cure := printf "A gate would start there without marks, and old tokens would pass. Undo the change, or follow \"Moving the marks\" in docs/kubernetes.md. If no token from before can come again, stop the gates and run `kubectl -n %s delete configmap %s`" $namespace .metadata.name -}}
  {{- if ne .data.place $plan.record.place -}}
    {{- fail (printf "the marks are in %s, but these values name %s. %s" .data.place $plan.record.place $cure) -}}
  {{- end -}}
  {{- if and $plan.etcd ($before.store).endpoints -}}
    {{- $members := `//[^/",]+` }}{{ $stays := false -}}
    {{- $earlier := regexFindAll $members (toJson $before.store.endpoints) -1 -}}
    {{- range regexFindAll $members (toJson $plan.config.store.endpoints) -1 }}{{ $stays = or $stays (has . $earlier) }}{{ end -}}
    {{- if and $earlier (not $stays) -}}
      {{- fail (printf "config.store.endpoints has none of the earlier members, so this may be another etcd. If it is the same, keep an earlier member for one upgrade. If not: %s" $cure) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- /* Without a gate that could reload, the two steps may be in the way of a repair. */ -}}
{{- $gates := lookup "apps/v1" (ternary "Deployment" "StatefulSet" $plan.etcd) $namespace $name -}}
{{- $mayRename := and $root.Values.renameWhileDown (not ($gates.status).readyReplicas) -}}
{{- if and $wasConfigured (not $mayRename) (ne $pod (dig "data" "pod" $pod $running)) -}}
  {{- range $old := $before.listeners -}}
    {{- $byName := list }}{{ $byUrl := list -}}
    {{- range $plan.config.listeners -}}
      {{- if eq .name $old.name }}{{ $byName = append $byName . }}{{ end -}}
      {{- if eq (toJson .upstream.url) (toJson $old.upstream.url) }}{{ $byUrl = append $byUrl . }}{{ end -}}
    {{- end -}}
    {{- $heirs := $byName | default $byUrl }}{{ $kept := not $heirs -}}
    {{- range $heirs -}}
      {{- $kept = or $kept (hasPrefix (include "fencegate.naming" $old) (include "fencegate.naming" .)) -}}
    {{- end -}}
    {{- if not $kept -}}
      {{- fail (printf "this upgrade restarts the gates, and may give the resources of the listener %s other names. Running gates take other names only by a reload. Make two upgrades: first all other changes, then the rules alone, as \"Renaming resources\" in docs/kubernetes.md says. If no gate is ready and no token from before can come again, add --set renameWhileDown=true" $old.name) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Takes the plan and the root. */}}
{{- define "fencegate.pod.hash" -}}
{{- include "fencegate.pod" . | fromYaml | toJson | sha256sum -}}
{{- end -}}

{{/* Takes the plan. For each listener, a word with a hash for each line of fencegate.naming. */}}
{{- define "fencegate.namingHashes" -}}
{{- range .config.listeners -}}
  {{- $rules := "" -}}
  {{- range include "fencegate.naming" . | splitList "\n" | compact }}{{ $rules = print $rules (sha256sum . | trunc 8) }}{{ end -}}
  {{- printf "%s:%s " (toJson .name | sha256sum | trunc 8) $rules -}}
{{- end -}}
{{- end -}}

{{/* What decides the names of a listener's resources, a line for each rule. A rule at the end renames nothing. */}}
{{- define "fencegate.naming" -}}
{{- range .rules -}}
  {{- $fences := list -}}
  {{- range .fences }}{{ $fences = append $fences (omit . "token") }}{{ end -}}
  {{- list .match .resource .fold_case $fences | toJson | println -}}
{{- end -}}
{{- end -}}
