{{/*
The placement and identity of all Pods. Each template gets .root, .component, and .own, which holds the values of the Pod's role.
An upgrade with --reuse-values may lack all of these keys.
*/}}

{{/* Returns JSON. A role's map is merged into the common one, and its other values replace the common ones. */}}
{{- define "redoubt.podValues" -}}
{{- $all := dict -}}
{{- range $values := list .root.Values.AsMap (.own | default dict) -}}
  {{- range $key := splitList " " "podLabels podAnnotations nodeSelector affinity podSecurityContext tolerations topologySpreadConstraints priorityClassName serviceAccountName" -}}
    {{- $value := get $values $key -}}
    {{- if kindIs "map" $value -}}
      {{- $merged := get $all $key | default dict -}}
      {{- range $name, $field := $value }}{{ $_ := set $merged $name $field }}{{ end -}}
      {{- $_ := set $all $key $merged -}}
    {{- else if and $value (has $key (list "podLabels" "podAnnotations" "nodeSelector" "affinity" "podSecurityContext")) -}}
      {{- fail (printf "%s must be a map" $key) -}}
    {{- else if or $value (kindIs "slice" $value) -}}
      {{- $_ := set $all $key $value -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- toJson $all -}}
{{- end -}}

{{- define "redoubt.podMetadata" -}}
{{- $values := include "redoubt.podValues" . | fromJson -}}
{{- $labels := include "redoubt.labels" . -}}
labels:
  {{- $labels | nindent 2 }}
  {{- range $name, $value := $values.podLabels }}
  {{- if not (hasKey (fromYaml $labels) $name) }}
  {{ quote $name }}: {{ quote $value }}
  {{- end }}
  {{- end }}
{{- with $values.podAnnotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* Returns JSON. An empty value removes a default, for a cluster that assigns the ids itself. */}}
{{- define "redoubt.podSecurity" -}}
{{- $all := dict "runAsNonRoot" true "runAsUser" 10001 "runAsGroup" 10001 "fsGroup" 10001 "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") -}}
{{- range $name, $value := (include "redoubt.podValues" . | fromJson).podSecurityContext -}}
  {{- $_ := set $all $name $value -}}
  {{- if has (toJson $value) (list "null" `""`) }}{{ $_ := unset $all $name }}{{ end -}}
{{- end -}}
{{- toJson $all -}}
{{- end -}}

{{/* The Pods of a StatefulSet also give .mode, which is their anti-affinity. */}}
{{- define "redoubt.podSpec" -}}
{{- $values := include "redoubt.podValues" . | fromJson -}}
{{- $selector := dict "matchLabels" (include "redoubt.selector" . | fromYaml) -}}
{{- $spec := pick $values "nodeSelector" "tolerations" "priorityClassName" "serviceAccountName" -}}
{{- $affinity := $values.affinity | default dict -}}
{{- if hasKey . "mode" -}}
  {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector -}}
  {{- $apart := dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term) -}}
  {{- if ne .mode "required" -}}
    {{- $apart = dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $term)) -}}
  {{- end -}}
  {{- $_ := set $affinity "podAntiAffinity" ($affinity.podAntiAffinity | default $apart) -}}
  {{- $zones := dict "maxSkew" 1 "topologyKey" "topology.kubernetes.io/zone" "whenUnsatisfiable" "ScheduleAnyway" -}}
  {{- $constraints := dig "topologySpreadConstraints" (list $zones) $values -}}
  {{- range $constraints }}{{ $_ := set . "labelSelector" (.labelSelector | default $selector) }}{{ end -}}
  {{- $_ := set $spec "topologySpreadConstraints" $constraints -}}
{{- end -}}
{{- $_ := set $spec "affinity" $affinity -}}
{{- $_ := set $spec "imagePullSecrets" .root.Values.imagePullSecrets -}}
automountServiceAccountToken: false
securityContext: {{ include "redoubt.podSecurity" . }}
{{- range $name, $value := $spec }}
{{- if $value }}
{{ $name }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end -}}
