{{- define "redoubt.fullname" -}}
{{- if contains "redoubt" .Release.Name -}}
{{- .Release.Name | trunc 40 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-redoubt" .Release.Name | trunc 40 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}

{{- define "redoubt.selector" -}}
app.kubernetes.io/name: redoubt
app.kubernetes.io/instance: {{ quote .root.Release.Name }}
app.kubernetes.io/component: {{ .component }}
{{- end -}}

{{- define "redoubt.labels" -}}
{{ include "redoubt.selector" . }}
app.kubernetes.io/version: {{ include "redoubt.versionLabel" .root.Chart.AppVersion }}
app.kubernetes.io/managed-by: {{ .root.Release.Service }}
helm.sh/chart: {{ include "redoubt.versionLabel" (printf "%s-%s" .root.Chart.Name .root.Chart.Version) }}
{{- end -}}

{{/* Drops the build metadata. Flux appends +COMMIT, which is no valid label, and would restart all pods at each commit. */}}
{{- define "redoubt.versionLabel" -}}
{{ splitList "+" . | first | trunc 63 | trimAll "-_." | quote }}
{{- end -}}

{{/* An upgrade with --reuse-values may lack the keys of these two. */}}
{{- define "redoubt.dnsCacheSeconds" -}}
{{ dig "dnsCacheSeconds" 30 .Values.AsMap | int }}
{{- end -}}

{{- define "redoubt.anyAddress" -}}
{{ .Values.ipv6 | default false | ternary "[::]" "0.0.0.0" }}
{{- end -}}

{{/*
A scratch server holds a copy of the dataset in the replay's container. Without a figure of its own, the replay requests the server's.
With two standbys, a compaction can do without that copy.
*/}}
{{- define "redoubt.replayResources" -}}
{{- $own := .Values.cells.replay.resources | default dict | deepCopy -}}
{{- $server := .Values.cells.server.resources | default dict -}}
{{- $memory := ($server.requests).memory | default ($server.limits).memory -}}
{{- if and $memory (ge (int .Values.cells.count) 3) -}}
{{- $memory = "256Mi" -}}
{{- end -}}
{{- if and $memory (not ($own.requests).memory) (not ($own.limits).memory) -}}
{{- $own = set $own "requests" (set ($own.requests | default dict) "memory" $memory) -}}
{{- end -}}
{{ toYaml $own }}
{{- end -}}

{{/* The further arguments of a read replica's proxy. A flag can be given only once, so these replace the user's flags of the same names. */}}
{{- define "redoubt.readReplicaProxyArgs" -}}
{{- $replaced := list "--takeover" "--stale-reads" "--stale-reads-max-ms" -}}
{{- $previous := "" -}}
{{- range .Values.cells.proxy.args }}
{{- if not (or (has (splitList "=" . | first) $replaced) (has $previous $replaced)) }}
- {{ quote . }}
{{- end }}
{{- $previous = . }}
{{- end }}
- --takeover=never
- --stale-reads={{ include "redoubt.anyAddress" . }}:6380
- --stale-reads-max-ms=0
{{- end -}}

{{/*
Not empty if the release gets the bootstrap Job and its record. An upgrade that finds no record can't tell new nodes from wiped ones.
It adds no record either, since the next upgrade would take an empty one for a failed install. `helm template` counts as an install.
*/}}
{{- define "redoubt.mayBootstrap" -}}
{{- if .Values.journal.bootstrap -}}
{{- if or .Release.IsInstall .Values.journal.bootstrapOnUpgrade -}}
true
{{- else -}}
{{- $record := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "%s-bootstrap" (include "redoubt.fullname" .)) -}}
{{- if and $record (not ($record.metadata).deletionTimestamp) -}}
true
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "redoubt.image" -}}
{{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
{{- end -}}

{{/* What follows the name of a pod in its address. */}}
{{- define "redoubt.domain" -}}
{{ include "redoubt.fullname" .root }}-{{ .component }}.{{ .root.Release.Namespace }}.svc.{{ .root.Values.clusterDomain }}
{{- end -}}

{{- define "redoubt.endpoints" -}}
{{- $domain := include "redoubt.domain" (dict "root" . "component" "journal") -}}
{{- $name := include "redoubt.fullname" . -}}
{{- range $i := until (int .Values.journal.nodes) -}}
{{- if $i }},{{ end }}{{ $name }}-journal-{{ $i }}.{{ $domain }}:7100
{{- end -}}
{{- range .Values.journal.otherNodes }},{{ . }}{{ end -}}
{{- end -}}

{{- define "redoubt.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end -}}

{{/*
The variable with the pod's zone, given the variable's name. Kubernetes 1.35 and later copy the label from the pod's node.
Without the label the variable is empty, and the program has no zone. The image of a8f4d5b ignores the variable.
*/}}
{{- define "redoubt.zoneEnv" -}}
- name: {{ . }}
  valueFrom:
    fieldRef:
      fieldPath: metadata.labels['topology.kubernetes.io/zone']
{{- end -}}

{{/* A container's variables and mount for its certificate, and the pod's volume with the Secret of .role. */}}
{{- define "redoubt.tlsEnv" -}}
{{- if .Values.tls.enabled -}}
- name: REDOUBT_CLUSTER_CA
  value: /etc/redoubt/tls/{{ (.Values.tls.keys).ca | default "ca.pem" }}
- name: REDOUBT_CLUSTER_CERT
  value: /etc/redoubt/tls/{{ (.Values.tls.keys).cert | default "cert.pem" }}
- name: REDOUBT_CLUSTER_KEY
  value: /etc/redoubt/tls/{{ (.Values.tls.keys).key | default "key.pem" }}
{{- end -}}
{{- end -}}

{{- define "redoubt.tlsMount" -}}
{{- if .Values.tls.enabled -}}
- name: tls
  mountPath: /etc/redoubt/tls
  readOnly: true
{{- end -}}
{{- end -}}

{{- define "redoubt.tlsVolumes" -}}
{{- if .root.Values.tls.enabled -}}
volumes:
  - name: tls
    secret:
      secretName: {{ get .root.Values.tls.secrets .role | default (printf "%s-%s-tls" (include "redoubt.fullname" .root) .role) | quote }}
      defaultMode: 0440
{{- end -}}
{{- end -}}

{{- define "redoubt.passwordMount" -}}
{{- if .Values.cells.passwordSecret -}}
- name: password
  mountPath: /etc/redoubt/secret
  readOnly: true
{{- end -}}
{{- end -}}
