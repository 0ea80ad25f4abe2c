# A cluster without authentication: anyone who can reach the pods has full access. It needs the Secret
# kvstore-cluster; see docs/kubernetes.md.
#
#   kubectl apply -k deploy/kubernetes-insecure
#   kubectl scale statefulset/kvstore --replicas=3
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../kubernetes]
patches:
  - target: { kind: StatefulSet, name: kvstore }
    patch: |
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: { name: KVSTORE_CLUSTER_INSECURE, value: "true" }
