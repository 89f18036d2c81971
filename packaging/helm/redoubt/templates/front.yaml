{{- include "redoubt.readValues" . -}}
{{- /* An upgrade with --reuse-values may lack these keys. */}}
{{- $front := .Values.front | default dict }}
{{- if $front.enabled }}
{{- $name := printf "%s-front" (include "redoubt.fullname" .) }}
# A front runs in the application's pod. The key `patch` adds it to a Deployment or a StatefulSet: docs/setup/front.md.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels:
    {{- include "redoubt.labels" (dict "root" . "component" "front") | nindent 4 }}
data:
  endpoints: {{ include "redoubt.endpoints" . | quote }}
  patch: |
    spec:
      template:
        spec:
          # A sidecar starts before the application, and ends after it.
          initContainers:
            - name: redoubt-front
              restartPolicy: Always
              image: {{ include "redoubt.image" . }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              env:
                - name: REDOUBT_ENDPOINTS
                  valueFrom:
                    configMapKeyRef:
                      name: {{ $name }}
                      key: endpoints
                {{- include "redoubt.tlsEnv" . | nindent 16 }}
              command:
                - redoubt-proxy
                - --front
                - --listen=127.0.0.1:{{ $front.port | default 6379 }}
                - --metrics={{ include "redoubt.anyAddress" . }}:9131
                - --threads=1
                {{- if .Values.tls.enabled }}
                - --peer-port=7400
                {{- end }}
              startupProbe:
                httpGet:
                  path: /live
                  port: 9131
                periodSeconds: 1
                failureThreshold: 60
              securityContext:
                runAsNonRoot: true
                seccompProfile:
                  type: RuntimeDefault
                {{- with (include "redoubt.podSecurity" (dict "root" .) | fromJson).runAsUser }}
                runAsUser: {{ int64 . }}
                {{- end }}
                {{- include "redoubt.containerSecurity" . | nindent 16 }}
              resources:
                {{- toYaml ($front.resources | default dict) | nindent 16 }}
              {{- if .Values.tls.enabled }}
              volumeMounts:
                - name: redoubt-front-tls
                  mountPath: /etc/redoubt/tls
                  readOnly: true
          volumes:
            - name: redoubt-front-tls
              secret:
                secretName: {{ (.Values.tls.secrets).front | default (printf "%s-tls" $name) | quote }}
              {{- end }}
{{- end }}
