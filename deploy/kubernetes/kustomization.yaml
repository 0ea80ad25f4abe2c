# A cluster of three or more nodes, each with its own volume:
#
#   kubectl apply -k deploy/kubernetes
#   kubectl scale statefulset/kvstore --replicas=3
#
# docs/kubernetes.md has the steps. Your changes go into a kustomization that names this one below
# `resources`: image, size of the volumes, memory, namespace.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [statefulset.yaml, services.yaml, budget.yaml]
# Its name follows from its content. So pods get new settings one after the other.
configMapGenerator:
  - name: kvstore
    files: [application.yml]
labels:
  - pairs: { app.kubernetes.io/name: kvstore }
