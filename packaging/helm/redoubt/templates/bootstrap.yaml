{{- if and .Release.IsInstall .Values.journal.bootstrap }}
{{- $of := dict "root" . "component" "bootstrap" }}
# Makes the new journal nodes one cluster. On one that exists it changes nothing.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "redoubt.fullname" . }}-bootstrap
  labels:
    {{- include "redoubt.labels" $of | nindent 4 }}
spec:
  backoffLimit: 100
  ttlSecondsAfterFinished: 600
  template:
    metadata:
      labels:
        {{- include "redoubt.labels" $of | nindent 8 }}
    spec:
      restartPolicy: OnFailure
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      automountServiceAccountToken: false
      {{- include "redoubt.tlsVolumes" (dict "root" . "role" "admin") | nindent 6 }}
      securityContext:
        {{- include "redoubt.podSecurity" . | nindent 8 }}
      containers:
        - name: bootstrap
          image: {{ include "redoubt.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [redoubt, bootstrap]
          env:
            - name: REDOUBT_ENDPOINTS
              value: {{ include "redoubt.endpoints" . }}
            {{- include "redoubt.tlsEnv" . | nindent 12 }}
          {{- if .Values.tls.enabled }}
          volumeMounts:
            {{- include "redoubt.tlsMount" . | nindent 12 }}
          {{- end }}
          securityContext:
            {{- include "redoubt.containerSecurity" . | nindent 12 }}
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
{{- end }}
