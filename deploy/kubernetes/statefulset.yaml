apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvstore
spec:
  # `replicas` is left out, because every apply would reset it and so scale down a cluster that has
  # grown. Set it with `kubectl scale`; see docs/kubernetes.md.
  serviceName: kvstore-peers
  # Founders wait for each other, so none may wait for the one before to be ready.
  podManagementPolicy: Parallel
  # Callers and leaders settle before the next pod is exchanged.
  minReadySeconds: 10
  # Only the operator deletes volumes, so a scale-down by mistake loses no data.
  persistentVolumeClaimRetentionPolicy: { whenScaled: Retain, whenDeleted: Retain }
  selector:
    matchLabels: { app.kubernetes.io/name: kvstore }
  template:
    metadata:
      labels: { app.kubernetes.io/name: kvstore }
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "8080"
        prometheus.io/path: /actuator/prometheus
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # kvstore.shutdown.timeout (20s), the pause below, and time to hand over and to flush.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - &spread
          maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: kvstore }
        - { <<: *spread, topologyKey: topology.kubernetes.io/zone }
      containers:
        - name: kvstore
          image: kvstore
          imagePullPolicy: IfNotPresent
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - { name: NODE_ID, value: $(POD_NAME) }
            # Never its IP: after a restart of all pods nobody would find anybody.
            - { name: NODE_HOST, value: $(POD_NAME).kvstore-peers }
            - { name: SPRING_PROFILES_ACTIVE, value: $(POD_NAME) }
            # Kubernetes gives pods the zone of their machine from 1.35 on. It is empty before.
            - name: KVSTORE_NODE_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            # The root of a volume may have a directory `lost+found`.
            - { name: KVSTORE_STORAGE_DATADIR, value: /data/node }
          ports:
            - { name: http, containerPort: 8080 }
            - { name: grpc, containerPort: 9090 }
          # Memtables, cache and requests follow from the limit.
          resources:
            requests: { cpu: 500m, memory: 1Gi }
            limits: { memory: 1Gi }
          # Time to read a long log after a machine was lost.
          startupProbe:
            httpGet: { path: /actuator/health/liveness, port: http }
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /actuator/health/liveness, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /actuator/health/readiness, port: http }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            # Balancers hear that the pod ends before it refuses connections.
            preStop: { sleep: { seconds: 5 } }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: tmp, mountPath: /tmp }
            - { name: settings, mountPath: /etc/kvstore, readOnly: true }
            - { name: secret, mountPath: /run/kvstore, readOnly: true }
      volumes:
        # A backup into a bucket stages four tables of 100 MB here, twice that when it encrypts.
        # The rest is for files that a killed container left. Memory would count against the limit.
        - name: tmp
          emptyDir: { sizeLimit: 2Gi }
        - name: settings
          configMap: { name: kvstore }
        - name: secret
          secret: { secretName: kvstore-cluster, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
