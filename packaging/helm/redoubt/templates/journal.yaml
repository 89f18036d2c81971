{{- include "redoubt.readValues" . -}}
{{- $of := dict "root" . "component" "journal" "own" .Values.journal "mode" .Values.journal.antiAffinity }}
{{- $name := printf "%s-journal" (include "redoubt.fullname" .) }}
{{- if mod (add (int .Values.journal.nodes) (len (.Values.journal.otherNodes | default list))) 2 | eq 0 }}
{{- fail "journal.nodes must be odd, together with journal.otherNodes: an even number stands no more losses than one node fewer" }}
{{- end }}
{{- if not (or .Values.tls.enabled .Values.tls.allowPlaintext) }}
{{- fail "without TLS, every pod of the cluster could read and write all data at the nodes: set tls.enabled=true, or tls.allowPlaintext=true" }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "redoubt.labels" $of | nindent 4 }}
spec:
  clusterIP: None
  # No node is ready without a quorum, so the nodes must find each other before that.
  publishNotReadyAddresses: true
  selector:
    {{- include "redoubt.selector" $of | nindent 4 }}
  ports:
    - name: journal
      port: 7100
    - name: metrics
      port: 9101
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
  replicas: {{ .Values.journal.nodes }}
  # None waits for another one: a majority is needed for anything at all.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "redoubt.selector" $of | nindent 6 }}
  template:
    metadata:
      {{- include "redoubt.podMetadata" $of | nindent 6 }}
    spec:
      {{- include "redoubt.podSpec" $of | nindent 6 }}
      {{- include "redoubt.tlsVolumes" (dict "root" . "role" "node") | nindent 6 }}
      terminationGracePeriodSeconds: 30
      containers:
        - name: journal
          image: {{ include "redoubt.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            - name: POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            {{- include "redoubt.zoneEnv" "REDOUBT_NODE_ZONE" | nindent 12 }}
            {{- /* An upgrade with --reuse-values may lack the key. */}}
            {{- if eq (toString .Values.journal.leaderPlacement) "false" }}
            - name: REDOUBT_NODE_LEADER_PLACEMENT
              value: "off"
            {{- end }}
            {{- if not .Values.tls.enabled }}
            {{- /* An older image ignores the variable, but would refuse the flag. */}}
            - name: REDOUBT_NODE_ALLOW_PLAINTEXT
              value: "true"
            {{- end }}
            {{- include "redoubt.tlsEnv" . | nindent 12 }}
          command:
            - redoubt-journal
            - --name=$(POD)
            - --listen=$(POD).{{ include "redoubt.domain" $of }}:7100
            - --metrics={{ include "redoubt.anyAddress" . }}:9101
            - --peers={{ include "redoubt.endpoints" . }}
            - --dir=/var/lib/redoubt/journal
            {{- with .Values.journal.args }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - name: journal
              containerPort: 7100
            - name: metrics
              containerPort: 9101
          # Ready means that another node may stop. The delay lets DNS caches forget this pod's former address.
          # minReadySeconds would not do: a drain ignores it.
          readinessProbe:
            httpGet:
              path: /ready?or-others-down
              port: metrics
            initialDelaySeconds: {{ include "redoubt.dnsCacheSeconds" . }}
            periodSeconds: 2
            timeoutSeconds: 5
          # Opening the log may take minutes. The metrics are there from the beginning.
          livenessProbe:
            httpGet:
              path: /metrics
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          securityContext:
            {{- include "redoubt.containerSecurity" . | nindent 12 }}
          resources:
            {{- toYaml .Values.journal.resources | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/redoubt
            {{- include "redoubt.tlsMount" . | nindent 12 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.journal.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.journal.storage }}
