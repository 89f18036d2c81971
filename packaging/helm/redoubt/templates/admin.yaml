{{- include "redoubt.readValues" . -}}
{{- $of := dict "root" . "component" "admin" "own" .Values.admin }}
# An idle pod with the administrator's certificate, in which operators run `redoubt`.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "redoubt.fullname" . }}-admin
  labels:
    {{- include "redoubt.labels" $of | nindent 4 }}
spec:
  replicas: 1
  selector:
    matchLabels:
      {{- include "redoubt.selector" $of | nindent 6 }}
  template:
    metadata:
      {{- include "redoubt.podMetadata" $of | nindent 6 }}
    spec:
      terminationGracePeriodSeconds: 1
      {{- include "redoubt.podSpec" $of | nindent 6 }}
      {{- include "redoubt.tlsVolumes" (dict "root" . "role" "admin") | nindent 6 }}
      containers:
        - name: admin
          image: {{ include "redoubt.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [sleep, infinity]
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
