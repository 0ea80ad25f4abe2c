# The base of a cluster of three or more nodes, each with its own volume. Its nodes refuse to start until an
# overlay decides who may use them: apply ../kubernetes-tls, or, on a network that you trust, ../kubernetes-insecure.
#
# See docs/kubernetes.md. To change the image, volume size, memory or namespace, write your own
# kustomization that lists an overlay under `resources`.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [statefulset.yaml, services.yaml, budget.yaml, controller.yaml]
# The ConfigMap's name includes a hash of its content, so a change triggers a rolling restart.
configMapGenerator:
  - name: kvstore
    files: [application.yml]
labels:
  - pairs: { app.kubernetes.io/name: kvstore }
