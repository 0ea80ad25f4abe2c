# A cluster of three or more nodes, each with its own volume:
#
#   kubectl apply -k deploy/kubernetes
#   kubectl scale statefulset/kvstore --replicas=3
#
# See docs/kubernetes.md. To change the image, volume size, memory or namespace, write your own
# kustomization that lists this directory under `resources`.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [statefulset.yaml, services.yaml, budget.yaml, controller.yaml]
# The ConfigMap's name includes a hash of its content, so a change triggers a rolling restart.
configMapGenerator:
  - name: kvstore
    files: [application.yml]
labels:
  - pairs: { app.kubernetes.io/name: kvstore }
