{{- include "redoubt.readValues" . -}}
{{- /* An upgrade with --reuse-values may lack the key. */}}
{{- if ne (toString .Values.cells.enabled) "false" }}
{{- if not (or .Values.cells.passwordSecret .Values.cells.allowNoPassword) }}
{{- fail "every pod of the cluster could use the data without a password: set cells.passwordSecret, or cells.allowNoPassword=true" }}
{{- end }}
{{- $fullname := include "redoubt.fullname" . }}
{{- /* The read replicas get the same objects again, as a component of their own. So no selector of the other cells matches them. */}}
{{- $readReplicas := int .Values.cells.readReplicas }}
{{- range $isReplica := ternary (list false true) (list false) (gt $readReplicas 0) }}
{{- with $ }}
{{- $of := dict "root" . "component" (ternary "replicas" "cells" $isReplica) "own" .Values.cells "mode" .Values.cells.antiAffinity }}
{{- $name := printf "%s-%s" $fullname $of.component }}
{{- $service := .Values.service }}
{{- $proxyArgs := .Values.cells.proxy.args }}
{{- $replayArgs := .Values.cells.replay.args }}
{{- if $isReplica }}
{{- $service = merge (deepCopy (.Values.readService | default dict)) (dict "type" "ClusterIP" "port" 6379) }}
{{- $proxyArgs = include "redoubt.readReplicaProxyArgs" . | fromYamlArray }}
{{- $replayArgs = append (without ($replayArgs | default list) "--follow-leader") "--follow-leader" }}
---
# Where applications send reads: any read replica that is ready answers them.
{{- else }}
# Where applications connect: a cell that does not serve passes them on.
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $fullname }}{{ if $isReplica }}-reads{{ end }}
  labels:
    {{- include "redoubt.labels" $of | nindent 4 }}
  {{- with $service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $service.type }}
  selector:
    {{- include "redoubt.selector" $of | nindent 4 }}
  ports:
    - name: redis
      port: {{ $service.port }}
      targetPort: {{ ternary "reads" "redis" $isReplica }}
---
# The address of each cell, where the others pass clients on to.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "redoubt.labels" $of | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "redoubt.selector" $of | nindent 4 }}
  ports:
    - name: redis
      port: 6379
    - name: peer
      port: 7400
    - name: metrics
      port: 9121
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{- include "redoubt.labels" $of | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "redoubt.selector" $of | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "redoubt.labels" $of | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ ternary $readReplicas .Values.cells.count $isReplica }}
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "redoubt.selector" $of | nindent 6 }}
  template:
    metadata:
      {{- include "redoubt.podMetadata" $of | nindent 6 }}
    spec:
      {{- include "redoubt.podSpec" $of | nindent 6 }}
      {{- if .Values.cells.shareProcessNamespace }}
      shareProcessNamespace: true
      {{- end }}
      {{- include "redoubt.tlsVolumes" (dict "root" . "role" "cell") | nindent 6 }}
      {{- with .Values.cells.passwordSecret }}
      {{- if not $.Values.tls.enabled }}
      volumes:
      {{- end }}
        - name: password
          secret:
            secretName: {{ quote . }}
            defaultMode: 0440
      {{- end }}
      terminationGracePeriodSeconds: 60
      # Sidecars end after the proxy, the last one first. So the server is there until the proxy has given all answers.
      initContainers:
        - name: replay
          restartPolicy: Always
          image: {{ include "redoubt.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            - name: POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            {{- include "redoubt.tlsEnv" . | nindent 12 }}
            {{- if .Values.cells.passwordSecret }}
            # The image of a8f4d5b ignores the variable, but would refuse the flag.
            - name: REDOUBT_REPLAY_LISTEN_PASSWORD_FILE
              value: /etc/redoubt/secret/password
            {{- else }}
            - name: REDOUBT_REPLAY_ALLOW_NO_LOGIN
              value: "true"
            {{- end }}
          command:
            - redoubt-replay
            - --name=$(POD)
            - --listen=127.0.0.1:7301
            - --endpoints={{ include "redoubt.endpoints" . }}
            - --compact-dir=/var/lib/redoubt
            {{- if .Values.cells.passwordSecret }}
            - --replica-password-file=/etc/redoubt/secret/password
            {{- end }}
            {{- range .Values.cells.server.modules }}
            - {{ printf "--redis-module=%s" . | quote }}
            {{- end }}
            {{- with $replayArgs }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          securityContext:
            {{- include "redoubt.containerSecurity" . | nindent 12 }}
          resources:
            {{- include "redoubt.replayResources" . | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/redoubt
              subPath: replay
            {{- include "redoubt.tlsMount" . | nindent 12 }}
            {{- include "redoubt.passwordMount" . | nindent 12 }}
          {{- with .Values.cells.replay.envFrom }}
          envFrom:
            {{- toYaml . | nindent 12 }}
          {{- end }}
        - name: server
          restartPolicy: Always
          image: {{ quote .Values.cells.server.image }}
          {{- with .Values.cells.passwordSecret }}
          env:
            - name: PASSWORD
              valueFrom:
                secretKeyRef:
                  name: {{ quote . }}
                  key: password
            {{- with $.Values.cells.secondPasswordSecret }}
            - name: SECOND_PASSWORD
              valueFrom:
                secretKeyRef:
                  name: {{ quote . }}
                  key: password
            {{- end }}
          {{- end }}
          command:
            - {{ quote .Values.cells.server.command }}
            - --port
            - "7201"
            - --bind
            - 127.0.0.1
            - --replicaof
            - 127.0.0.1
            - "7301"
            - --appendonly
            - "no"
            - --propagation-error-behavior
            - panic-on-replicas
            - --repl-diskless-sync-delay
            - "0"
            - --repl-diskless-load
            - on-empty-db
            - --crash-memcheck-enabled
            - "no"
            - --dir
            - /data
            {{- if .Values.cells.passwordSecret }}
            # The server removes its arguments from the process list when it starts.
            - --requirepass
            - $(PASSWORD)
            - --masterauth
            - $(PASSWORD)
            {{- if .Values.cells.secondPasswordSecret }}
            {{- list "--user" "default" "on" ">$(PASSWORD)" ">$(SECOND_PASSWORD)" "~*" "&*" "+@all" | toYaml | nindent 12 }}
            {{- end }}
            {{- else if .Values.cells.secondPasswordSecret }}
            {{- fail "cells.secondPasswordSecret needs cells.passwordSecret" }}
            {{- else }}
            - --protected-mode
            - "no"
            {{- end }}
            {{- range .Values.cells.server.modules }}
            - --loadmodule
            - {{ . | quote }}
            {{- end }}
            {{- range .Values.cells.server.args }}
            - {{ . | quote }}
            {{- end }}
          securityContext:
            {{- include "redoubt.containerSecurity" . | nindent 12 }}
          resources:
            {{- toYaml .Values.cells.server.resources | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /data
              subPath: server
      containers:
        - name: proxy
          image: {{ include "redoubt.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            - name: POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            {{- include "redoubt.zoneEnv" "REDOUBT_PROXY_ZONE" | nindent 12 }}
            {{- if not .Values.cells.passwordSecret }}
            - name: REDOUBT_PROXY_ALLOW_NO_LOGIN
              value: "true"
            {{- end }}
            {{- if ((.Values.cells.server.resources).limits).memory }}
            - name: REDOUBT_PROXY_SERVER_MEMORY
              valueFrom:
                resourceFieldRef:
                  containerName: server
                  resource: limits.memory
            {{- end }}
            {{- include "redoubt.tlsEnv" . | nindent 12 }}
          command:
            - redoubt-proxy
            - --name=$(POD)
            - --listen={{ include "redoubt.anyAddress" . }}:6379
            - --advertise=$(POD).{{ include "redoubt.domain" $of }}:6379
            {{- if .Values.tls.enabled }}
            - --peer-listen=$(POD).{{ include "redoubt.domain" $of }}:7400
            {{- end }}
            - --upstream=127.0.0.1:7201
            - --replay=127.0.0.1:7301
            - --endpoints={{ include "redoubt.endpoints" . }}
            - --metrics={{ include "redoubt.anyAddress" . }}:9121
            - --aside-dir=/var/lib/redoubt
            {{- if .Values.cells.passwordSecret }}
            - --upstream-password-file=/etc/redoubt/secret/password
            {{- end }}
            {{- with $proxyArgs }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - name: redis
              containerPort: 6379
            - name: peer
              containerPort: 7400
            - name: metrics
              containerPort: 9121
            {{- if $isReplica }}
            - name: reads
              containerPort: 6380
            {{- end }}
          # A deleted pod still accepts clients, while the Services drop it.
          lifecycle:
            preStop:
              exec:
                command: [sleep, "5"]
          # Ready means that another cell may stop. A standby also waits until DNS caches have forgotten its former address.
          # The image of a8f4d5b lacks the route /caught-up, and ignores this query.
          readinessProbe:
            httpGet:
              path: /ready?caught-up&after={{ include "redoubt.dnsCacheSeconds" . }}s
              port: metrics
            periodSeconds: 2
            timeoutSeconds: 2
          livenessProbe:
            httpGet:
              path: /live
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 5
          securityContext:
            {{- include "redoubt.containerSecurity" . | nindent 12 }}
          resources:
            {{- toYaml .Values.cells.proxy.resources | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/redoubt
              subPath: proxy
            {{- include "redoubt.tlsMount" . | nindent 12 }}
            {{- include "redoubt.passwordMount" . | nindent 12 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.cells.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.cells.storage }}
{{- end }}
{{- end }}
{{- end }}
