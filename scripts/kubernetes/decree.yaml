# Three nodes with TLS, for use without Helm. See docs/operate/kubernetes.md.
# "make generate" generates this file from the chart.
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: "decree"
  labels: {app.kubernetes.io/name: "decree"}
data:
  # A container of the previous version reads this file if it restarts during an upgrade, so new
  # settings belong in the StatefulSet's args. The peers are here so that scaling restarts no pod.
  decree.yaml: |
    data_dir: /var/lib/decree
    peers: decree-0=decree-0.decree:7301,decree-1=decree-1.decree:7301,decree-2=decree-2.decree:7301
    raft_addr: 0.0.0.0:7301
    grpc_addr: 0.0.0.0:7101
    http_addr: 0.0.0.0:7201
    tls_ca: /etc/decree-certs/ca.pem
    log_format: json
    # A terminating pod keeps serving while it is removed from the services. This
    # replaces a preStop hook, for which the image has no shell.
    drain_delay: 5s
    stop_timeout: 20s
  access: "# No tokens and no limits.\n"
---
# Only nodes may connect to the Raft port. Mutual TLS enforces this too.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: "decree"
  labels: {app.kubernetes.io/name: "decree"}
spec:
  podSelector: {matchLabels: {app.kubernetes.io/name: "decree"}}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: grpc}, {port: http}]
    - from: [{podSelector: {matchLabels: {app.kubernetes.io/name: "decree"}}}]
      ports: [{port: raft}]
---
# A DNS name for each node, published before the node is ready. Nodes use these names to
# find each other, and so do SDK clients (decree-0.decree:7101,decree-1.decree:7101,...).
apiVersion: v1
kind: Service
metadata:
  name: "decree"
  labels: {app.kubernetes.io/name: "decree"}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: "decree"}
  ports:
    - {name: grpc, port: 7101, targetPort: grpc, appProtocol: grpc}
    - {name: http, port: 7201, targetPort: http}
    - {name: raft, port: 7301, targetPort: raft}
---
# Routes to any ready node, for clients that use one address. Each node forwards to the
# leader.
apiVersion: v1
kind: Service
metadata:
  name: decree-client
  labels: {app.kubernetes.io/name: "decree"}
spec:
  selector: {app.kubernetes.io/name: "decree"}
  ports:
    - {name: grpc, port: 7101, targetPort: grpc, appProtocol: grpc}
    - {name: http, port: 7201, targetPort: http}
---
# Only one node may be down, so evictions and upgrades wait until all are ready.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "decree"
  labels: {app.kubernetes.io/name: "decree"}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app.kubernetes.io/name: "decree"}}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "decree"
  labels: {app.kubernetes.io/name: "decree"}
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: "decree"
  labels: {app.kubernetes.io/name: "decree"}
spec:
  serviceName: "decree"
  replicas: 3
  # All pods must start together, both the first time and after a full outage.
  podManagementPolicy: Parallel
  # With Parallel, a rolling update stops the last pod even if another is down, which loses
  # the majority. The chart's rollout job and upgrade.sh respect the PodDisruptionBudget instead.
  updateStrategy: {type: OnDelete}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector: {matchLabels: {app.kubernetes.io/name: "decree"}}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: decree
    spec:
      serviceAccountName: "decree"
      automountServiceAccountToken: false
      enableServiceLinks: false # its variables would begin with DECREE_
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      terminationGracePeriodSeconds: 30 # longer than stop_timeout
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app.kubernetes.io/name: "decree"}}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app.kubernetes.io/name: "decree"}}
      containers:
        - name: decree
          image: decree:0.7.0
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          args:
            - server
            - --config=/etc/decree/decree.yaml
            - --node-id=$(POD_NAME)
            - --grpc-advertise=$(POD_NAME).decree:7101
            - --auto-admit
            - --access-file=/etc/decree/access
            - --tls-cert=/etc/decree-certs/node-$(POD_NAME).pem
            - --tls-key=/etc/decree-certs/node-$(POD_NAME).key
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          ports:
            - {name: grpc, containerPort: 7101}
            - {name: http, containerPort: 7201}
            - {name: raft, containerPort: 7301}
          # A node serves once it has read its data and joined its peers. That can take any time, and a
          # restart would not help, so the threshold is out of reach.
          startupProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 999999
          # A node is ready when it has caught up. Until then no other pod may be evicted.
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 2
          # This restarts a process that has not responded for a minute. /healthz needs no leader and
          # has no rate limit. A node with a hung disk exits automatically.
          livenessProbe:
            tcpSocket: null # "helm install --take-ownership" would keep this handler of an earlier manifest
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 10 # a full port can take five seconds to accept a connection
            failureThreshold: 6
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: "1"
              memory: 1Gi
          volumeMounts:
            - {name: data, mountPath: /var/lib/decree}
            - {name: config, mountPath: /etc/decree, readOnly: true}
            - {name: certs, mountPath: /etc/decree-certs, readOnly: true}
      volumes:
        - name: config
          configMap: {name: "decree", items: [{key: decree.yaml, path: decree.yaml}, {key: access, path: access}]}
        - name: certs
          secret: {secretName: "decree-certs", defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOncePod]
        resources: {requests: {storage: 20Gi}}
