{{- define "redoubt.bootstrapPod" -}}
{{- $of := dict "root" . "component" "bootstrap" "own" .Values.admin -}}
metadata:
  {{- include "redoubt.podMetadata" $of | nindent 2 }}
spec:
  restartPolicy: OnFailure
  {{- include "redoubt.podSpec" $of | nindent 2 }}
  {{- include "redoubt.tlsVolumes" (dict "root" . "role" "admin") | default "volumes:" | nindent 2 }}
    - name: record
      persistentVolumeClaim:
        claimName: {{ include "redoubt.fullname" . }}-bootstrap
  containers:
    - name: bootstrap
      image: {{ include "redoubt.image" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command:
        - sh
        - -ec
        - cd /var/lib/redoubt; [ -s cluster ] || { redoubt bootstrap > new; sync new; mv new cluster; sync .; }; cat cluster
      env:
        - name: REDOUBT_ENDPOINTS
          value: {{ include "redoubt.endpoints" . }}
        {{- include "redoubt.tlsEnv" . | nindent 8 }}
      volumeMounts:
        - name: record
          mountPath: /var/lib/redoubt
        {{- include "redoubt.tlsMount" . | nindent 8 }}
      securityContext:
        {{- include "redoubt.containerSecurity" . | nindent 8 }}
      resources:
        requests:
          cpu: 10m
          memory: 32Mi
{{- end }}

{{- include "redoubt.readValues" . }}
{{- if include "redoubt.mayBootstrap" . }}
{{- $of := dict "root" . "component" "bootstrap" }}
{{- $name := printf "%s-bootstrap" (include "redoubt.fullname" .) }}
{{- $pod := include "redoubt.bootstrapPod" . }}
# Records that the cluster exists. Nodes that were all wiped look like new ones, and must not become a second cluster.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}
  labels:
    {{- include "redoubt.labels" $of | nindent 4 }}
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.journal.bootstrapStorageClass | default .Values.journal.storageClass }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests:
      storage: {{ .Values.journal.bootstrapStorage | default "1Gi" }}
---
# Makes the new journal nodes one cluster, once all of them answer. After its first success it only prints the record.
# A Job's pod can't change, so other settings give another name. It has no TTL, since Argo CD would miss it.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ sha256sum $pod | trunc 8 }}
  labels:
    {{- include "redoubt.labels" $of | nindent 4 }}
spec:
  backoffLimit: 100
  template:
    {{- $pod | nindent 4 }}
{{- end }}
