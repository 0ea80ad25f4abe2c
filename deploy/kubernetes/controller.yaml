# The controller adds the key `initial-state: existing` once a pod has been ready. Applying this file keeps that key.
apiVersion: v1
kind: ConfigMap
metadata:
  name: kvstore-state
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: kvstore-controller
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: kvstore-controller
rules:
  # `resourceNames: [kvstore]` would not work, because kustomize appends the hash of the ConfigMap with that name.
  - { apiGroups: [apps], resources: [statefulsets], verbs: [get] }
  - { apiGroups: [""], resources: [configmaps], resourceNames: [kvstore-state], verbs: [get, patch] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: kvstore-controller
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: kvstore-controller }
subjects:
  - { kind: ServiceAccount, name: kvstore-controller }
---
# A Job would be enough, but Kubernetes rejects a change to a Job's image.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: kvstore-controller
spec:
  strategy: { type: Recreate }
  selector:
    matchLabels: { app.kubernetes.io/name: kvstore-controller }
  template:
    metadata:
      labels: { app.kubernetes.io/name: kvstore-controller }
    spec:
      serviceAccountName: kvstore-controller
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: controller
          image: kvstore
          imagePullPolicy: IfNotPresent
          args: [kubernetes-controller, kvstore]
          resources:
            requests: { cpu: 10m, memory: 32Mi }
            limits: { cpu: 200m, memory: 128Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
