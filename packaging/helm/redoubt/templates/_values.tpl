{{/*
Helm parses the values before the chart sees them. From a file, 4294967296 arrives as a float, `yes` and `on` as true, and 1.10 as 1.1.
From --set, `no` arrives as a string, which a template takes for true. This template restores what the user meant, in .Values itself, or
fails if that can't be known. Every template file calls it first. Missing and empty values stay as they are.
*/}}
{{- define "redoubt.readValues" -}}
{{- $paths := dict
  "switch" "ipv6 tls.enabled tls.allowPlaintext cells.allowNoPassword journal.bootstrap journal.bootstrapOnUpgrade journal.leaderPlacement cells.enabled cells.shareProcessNamespace front.enabled"
  "count" "dnsCacheSeconds journal.nodes cells.count cells.readReplicas service.port readService.port front.port"
  "text" "journal.storage journal.bootstrapStorage cells.storage image.repository image.tag clusterDomain journal.storageClass journal.bootstrapStorageClass cells.storageClass cells.passwordSecret cells.secondPasswordSecret cells.server.image cells.server.command"
  "map" "tls.secrets tls.keys service.annotations readService.annotations"
  "list" "journal.otherNodes cells.server.modules"
  "args" "journal.args cells.proxy.args cells.replay.args cells.server.args" -}}
{{- range $role := list "" "journal." "cells." "admin." -}}
  {{- $_ := set $paths "map" (printf "%s %[2]spodLabels %[2]spodAnnotations %[2]snodeSelector" $paths.map $role) -}}
  {{- $_ := set $paths "text" (printf "%s %[2]spriorityClassName %[2]sserviceAccountName" $paths.text $role) -}}
{{- end -}}
{{- range $kind, $names := $paths -}}
  {{- range $name := splitList " " $names -}}
    {{- $keys := splitList "." $name -}}
    {{- $parent := $.Values.AsMap -}}
    {{- range initial $keys }}{{ $parent = get $parent . | default dict }}{{ end -}}
    {{- $value := get $parent (last $keys) -}}
    {{- if not (has (toJson $value) (list "null" `""` "[]" "{}")) -}}
      {{- $read := include (print "redoubt.read." $kind) (dict "name" $name "value" $value) -}}
      {{- $_ := set $parent (last $keys) (mustFromJson $read) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Each template below gets a .name and a .value, and returns JSON. */}}
{{- define "redoubt.read.switch" -}}
{{- $word := toString .value | lower -}}
{{- if has $word (list "true" "yes" "y" "on" "1") -}}
true
{{- else if has $word (list "false" "no" "n" "off" "0") -}}
false
{{- else -}}
{{- fail (printf "%s must be true or false" .name) -}}
{{- end -}}
{{- end -}}

{{- define "redoubt.read.count" -}}
{{- $digits := toJson .value | trimAll `"` -}}
{{- if not (regexMatch "^(0|[1-9][0-9]*)$" $digits) -}}
{{- fail (printf "%s must be a whole number" .name) -}}
{{- end -}}
{{- toJson $digits -}}
{{- end -}}

{{/* Text or a number. From 2^53 on, a float has lost digits. JSON writes smaller ones in full. */}}
{{- define "redoubt.read.text" -}}
{{- if or (kindIs "string" .value) (kindIs "int64" .value) -}}
{{- toString .value | toJson -}}
{{- else if and (kindIs "float64" .value) (lt (maxf .value (mulf .value -1)) 9007199254740992.0) -}}
{{- toJson .value | toJson -}}
{{- else -}}
{{- $found := get (dict "float64" "a number" "bool" "true or false" "invalid" "null" "slice" "a list") (kindOf .value) | default "a map" -}}
{{- fail (printf "%s was read as %s, so its text is lost: put it in quotes, or use --set-string" .name $found) -}}
{{- end -}}
{{- end -}}

{{- define "redoubt.read.map" -}}
{{- if not (kindIs "map" .value) }}{{ fail (printf "%s must be a map" .name) }}{{ end -}}
{{- $read := dict -}}
{{- range $key, $value := .value -}}
  {{- if not (kindIs "invalid" $value) -}}
    {{- $_ := include "redoubt.read.text" (dict "name" (print $.name "." $key) "value" $value) | mustFromJson | set $read $key -}}
  {{- end -}}
{{- end -}}
{{- toJson $read -}}
{{- end -}}

{{- define "redoubt.assertList" -}}
{{- if not (kindIs "slice" .value) }}{{ fail (printf "%s must be a list: [a, b] in a file, or {a,b} with --set" .name) }}{{ end -}}
{{- end -}}

{{- define "redoubt.read.list" -}}
{{- include "redoubt.assertList" . -}}
{{- $read := list -}}
{{- range $i, $value := .value -}}
  {{- $read = include "redoubt.read.text" (dict "name" (printf "%s[%d]" $.name $i) "value" $value) | mustFromJson | append $read -}}
{{- end -}}
{{- toJson $read -}}
{{- end -}}

{{/*
The server spells every switch `yes` or `no`, and Redoubt's programs `true` or `false`. Any other boolean for the server could have been
`on`, `yes` or a letter, as in `--user alice on`.
*/}}
{{- define "redoubt.read.args" -}}
{{- include "redoubt.assertList" . -}}
{{- $read := list -}}
{{- range $i, $value := .value -}}
  {{- $flag := last $read | default "" | regexFind "^--[^= ]+$" -}}
  {{- $arg := dict "name" (printf "%s[%d]%s" $.name $i (empty $flag | ternary "" (printf " (after %s)" $flag))) "value" $value -}}
  {{- if and (kindIs "bool" $value) (ne $.name "cells.server.args") -}}
    {{- $_ := set $arg "value" (toString $value) -}}
  {{- else if and (kindIs "bool" $value) $flag (not (regexMatch "(pass|auth|user|name|file|dir|events)$" (lower $flag))) -}}
    {{- $_ := set $arg "value" (ternary "yes" "no" $value) -}}
  {{- end -}}
  {{- $read = include "redoubt.read.text" $arg | mustFromJson | append $read -}}
{{- end -}}
{{- toJson $read -}}
{{- end -}}
