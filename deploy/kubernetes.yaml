# A cluster of three nodes, each with a copy of all data on a volume of its own. It needs a Consul
# agent on port 8500 of each machine: a service over several agents will not do.
#
#   kubectl apply -f kubernetes.yaml
#
# Programs reach it at quern:7411. Whoever reaches that may do everything, until the nodes have
# certificates and an access file: "quern help access".
apiVersion: v1
kind: Service
metadata:
  name: quern
  labels: {app: quern}
spec:
  selector: {app: quern}
  ports:
    - {name: grpc, port: 7411}
    - {name: http, port: 7412}
---
# One node is stopped at a time: it hands its shards over.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quern
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: quern}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quern
spec:
  serviceName: quern
  replicas: 3
  podManagementPolicy: Parallel # the store begins when all three are there
  selector:
    matchLabels: {app: quern}
  template:
    metadata:
      labels: {app: quern}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "7412"
    spec:
      # The drain of a stop, and 10 s.
      terminationGracePeriodSeconds: 35
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 1
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: quern}
      securityContext: {runAsNonRoot: true, fsGroup: 65532}
      enableServiceLinks: false # they would be variables that begin with QUERN_
      containers:
        - name: quern
          image: quern # made by Containerfile
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: HOST_IP
              valueFrom: {fieldRef: {fieldPath: status.hostIP}}
            - name: QUERN_NODE
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: QUERN_ADVERTISE
              value: $(POD_IP):7411
            - name: QUERN_CLUSTER
              value: quern
            - name: QUERN_CONSUL
              value: $(HOST_IP):8500
          ports:
            - {name: grpc, containerPort: 7411}
            - {name: http, containerPort: 7412}
          # No liveness probe: a node that waits for Consul or the others is well, and one that
          # is not ends by itself.
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
          resources:
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
