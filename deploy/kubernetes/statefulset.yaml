apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvstore
spec:
  # `replicas` is left out, because every apply would reset it and so scale down a cluster that has
  # grown. Set it with `kubectl scale`; see docs/kubernetes.md.
  serviceName: kvstore-peers
  # The initial members wait for each other during bootstrap, so they must start in parallel.
  podManagementPolicy: Parallel
  # If the type is omitted, Kubernetes adds `partition: 0`, and then recreates every deleted pod from the newest
  # revision, even while that revision fails. The null removes that default from an existing StatefulSet.
  updateStrategy: { type: RollingUpdate, rollingUpdate: null }
  # Lets clients reconnect and leadership stabilise before the next pod is replaced.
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
      # Covers kvstore.shutdown.timeout (20s) and the preStop sleep.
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
            # Use the DNS name, because all IP addresses change when all pods restart.
            - { name: NODE_HOST, value: $(POD_NAME).kvstore-peers }
            - { name: SPRING_PROFILES_ACTIVE, value: $(POD_NAME) }
            # Activates the profile `existing` once the controller has recorded that the cluster exists.
            - name: SPRING_PROFILES_INCLUDE
              valueFrom: { configMapKeyRef: { name: kvstore-state, key: initial-state, optional: true } }
            # Kubernetes 1.35 and later copy the zone label to pods. On earlier versions, this is empty.
            - name: KVSTORE_NODE_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            # Use a subdirectory, because the root of a volume may contain `lost+found`.
            - { name: KVSTORE_STORAGE_DATADIR, value: /data/node }
          ports:
            - { name: http, containerPort: 8080 }
            - { name: grpc, containerPort: 9090 }
          # The node sizes its memtables, cache and request budget from the memory limit.
          resources:
            requests: { cpu: 500m, memory: 1Gi }
            limits: { memory: 1Gi }
          # Allows time to replay a long write-ahead log after a crash.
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
            # Gives load balancers time to remove the pod before it stops accepting connections.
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
        # A backup to object storage stages four 100 MB SSTables here, or twice that with encryption. The rest
        # is for files left by a killed container. A memory-backed volume would count against the memory limit.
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
