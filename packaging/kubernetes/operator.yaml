# The operator. Set the image, and create the ConfigMap and the Secrets first: docs/automate/kubernetes.md.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: redoubt-operator
spec:
  # The volume serves one Pod. For a standby operator, apply this file in another cluster too.
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels: &labels
      app.kubernetes.io/name: redoubt
      app.kubernetes.io/component: operator
  template:
    metadata:
      labels: *labels
    spec:
      serviceAccountName: redoubt-operator
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: operator
          image: redoubt:0.2.0
          # Write [::]:9131 if a Pod's first address is an IPv6 one.
          command: [redoubt-operator, "--metrics=0.0.0.0:9131"]
          # These are variables, so that `kubectl exec ... redoubt-operator plan` has them too.
          env:
            - name: REDOUBT_OPERATOR_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: REDOUBT_ENDPOINTS
              valueFrom:
                configMapKeyRef: {name: redoubt-operator, key: endpoints}
            - {name: REDOUBT_OPERATOR_DECLARATION, value: /etc/redoubt/operator/declaration.toml}
            - {name: REDOUBT_OPERATOR_SECRETS_DIR, value: /etc/redoubt/passwords}
            - {name: REDOUBT_OPERATOR_BASES_DIR, value: /var/lib/redoubt}
            - {name: REDOUBT_CLUSTER_CA, value: /etc/redoubt/tls/ca.pem}
            - {name: REDOUBT_CLUSTER_CERT, value: /etc/redoubt/tls/cert.pem}
            - {name: REDOUBT_CLUSTER_KEY, value: /etc/redoubt/tls/key.pem}
          ports:
            - {name: metrics, containerPort: 9131}
          readinessProbe:
            httpGet: {path: /metrics, port: metrics}
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /metrics, port: metrics}
            timeoutSeconds: 5
            failureThreshold: 6
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          # Deleting an instance builds its last base in this container. That needs memory for the dataset too.
          resources:
            requests: {cpu: 100m, memory: 128Mi}
          volumeMounts:
            - {name: declaration, mountPath: /etc/redoubt/operator, readOnly: true}
            - {name: tls, mountPath: /etc/redoubt/tls, readOnly: true}
            - {name: kubeconfigs, mountPath: /etc/redoubt/kubeconfigs, readOnly: true}
            - {name: passwords, mountPath: /etc/redoubt/passwords, readOnly: true}
            - {name: bases, mountPath: /var/lib/redoubt}
      volumes:
        - name: declaration
          configMap: {name: redoubt-operator}
        - name: tls
          secret: {secretName: redoubt-admin-tls, defaultMode: 0440}
        - name: kubeconfigs
          secret: {secretName: redoubt-kubeconfigs, defaultMode: 0440, optional: true}
        - name: passwords
          secret: {secretName: redoubt-passwords, defaultMode: 0440, optional: true}
        - name: bases
          persistentVolumeClaim: {claimName: redoubt-bases}
---
# The last base of each deleted instance.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: redoubt-bases
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 20Gi
