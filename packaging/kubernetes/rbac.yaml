# The operator's account and rights. Apply them in the instances' namespace of each cluster: docs/automate/kubernetes.md.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: redoubt-operator
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: redoubt-operator
rules:
  - apiGroups: [redoubt.io]
    resources: [redoubtworkloads]
    verbs: [get, list, watch, create, update, delete]
  - apiGroups: [redoubt.io]
    resources: [redoubtworkloads/status]
    verbs: [update]
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [services]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, delete]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [list, watch, delete]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [redoubt-removals]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: redoubt-operator
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: redoubt-operator
subjects:
  - kind: ServiceAccount
    name: redoubt-operator
---
# The operator records removals here, so that a delayed request can't bring an instance back.
apiVersion: v1
kind: ConfigMap
metadata:
  name: redoubt-removals
