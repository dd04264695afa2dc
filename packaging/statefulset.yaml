# Three members on Kubernetes 1.31 or later, with the files of `holm init --tls`. README.md has the
# steps. The tests read `args`, `httpGet` and the variables, so keep each on one line.
apiVersion: v1
kind: Service
metadata:
  name: holm
spec:
  clusterIP: None
  # Members must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: { app: holm }
  ports:
    - { name: peers, port: 7600 }
    - { name: https, port: 7680 }
---
# For clients: only the members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: holm-client
spec:
  selector: { app: holm }
  ports:
    - { name: https, port: 7680 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: holm
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: holm }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: holm
spec:
  serviceName: holm
  replicas: 3
  # The pod holm-N is member N.
  ordinals: { start: 1 }
  # No member is ready alone. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: holm }
  template:
    metadata:
      labels: { app: holm }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: holm }
      containers:
        - name: holm
          image: registry.example.com/holm
          args: ["serve", "--bootstrap-if-empty", "--config", "/etc/holm/$(POD)/holm.toml"]
          env:
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: HOLM_LISTEN, value: "*:7600" }
            - { name: HOLM_HTTP, value: "*:7680" }
            - { name: HOLM_TOPOLOGY, value: "/etc/holm/topology/topology.toml" }
          # A member responds only after it has loaded its snapshot.
          startupProbe:
            httpGet: { "scheme": "HTTPS", "port": 7680, "path": "/health/live" }
            periodSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: { "scheme": "HTTPS", "port": 7680, "path": "/health/live" }
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: { "scheme": "HTTPS", "port": 7680, "path": "/health/probe" }
            periodSeconds: 5
            timeoutSeconds: 3
          # The store's size limit follows from the memory limit.
          resources:
            requests: { cpu: 500m, memory: 1Gi }
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/holm }
            - { name: tmp, mountPath: /tmp }
            - { name: topology, mountPath: /etc/holm/topology }
            - { name: holm-1, mountPath: /etc/holm/holm-1 }
            - { name: holm-2, mountPath: /etc/holm/holm-2 }
            - { name: holm-3, mountPath: /etc/holm/holm-3 }
      volumes:
        - { name: tmp, emptyDir: {} }
        - { name: topology, configMap: { name: holm-topology } }
        - { name: holm-1, secret: { secretName: holm-1, defaultMode: 0440 } }
        - { name: holm-2, secret: { secretName: holm-2, defaultMode: 0440 } }
        - { name: holm-3, secret: { secretName: holm-3, defaultMode: 0440 } }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 4Gi }
