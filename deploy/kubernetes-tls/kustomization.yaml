# A cluster with TLS and authentication. It needs the Secrets kvstore-cluster and kvstore-tls; see docs/kubernetes.md.
#
#   kubectl apply -k deploy/kubernetes-tls
#   kubectl scale statefulset/kvstore --replicas=3
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../kubernetes]
patches:
  - target: { kind: StatefulSet, name: kvstore }
    patch: |
      - op: add
        path: /spec/template/spec/volumes/-
        value:
          name: security
          projected:
            defaultMode: 0440
            sources:
              - secret: { name: kvstore-tls }
              - secret: { name: kvstore-cluster, items: [{ key: secret, path: cluster-secret }] }
      - op: add
        path: /spec/template/spec/containers/0/volumeMounts/-
        value: { name: security, mountPath: /run/kvstore-security, readOnly: true }
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: { name: KVSTORE_SECURITY_DIR, value: /run/kvstore-security }
      - { op: add, path: /spec/template/spec/containers/0/startupProbe/httpGet/scheme, value: HTTPS }
      - { op: add, path: /spec/template/spec/containers/0/livenessProbe/httpGet/scheme, value: HTTPS }
      - { op: add, path: /spec/template/spec/containers/0/readinessProbe/httpGet/scheme, value: HTTPS }
