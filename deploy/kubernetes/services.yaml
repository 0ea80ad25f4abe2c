# Headless service that gives each pod a stable DNS name. It includes pods that are not ready, because
# the initial members must reach each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: kvstore-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: kvstore }
  ports:
    - { name: grpc, port: 9090, targetPort: grpc }
---
# Client service, which routes to any ready pod.
apiVersion: v1
kind: Service
metadata:
  name: kvstore
spec:
  selector: { app.kubernetes.io/name: kvstore }
  ports:
    - { name: http, port: 8080, targetPort: http, appProtocol: http }
    - { name: grpc, port: 9090, targetPort: grpc, appProtocol: kubernetes.io/h2c }
