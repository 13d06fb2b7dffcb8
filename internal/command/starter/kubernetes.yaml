# Three nodes, each with a replica of all data and with Consul beside it. They need Kubernetes 1.34 or newer,
# three machines, and a namespace of their own. Build the Containerfile, push the image, put its name below, and run:
#
#   quern credentials credentials --cluster quern --host quern
#   kubectl create secret generic quern-credentials --from-file=credentials/node
#   kubectl apply -f kubernetes.yaml
#
# "quern help kubernetes" covers backups, upgrades and restores. This file is tested against a real API
# server, and its containers as processes, but no real cluster has run it yet.
apiVersion: v1
kind: Service
metadata:
  name: quern
  labels: {app: quern}
spec:
  selector: {app: quern}
  ports:
    - {name: web, port: 8080} # the program's own routes, if it has any
    - {name: grpc, port: 7411}
    - {name: http, port: 7412}
---
# The Consul agents find each other through this service, before any pod is ready.
apiVersion: v1
kind: Service
metadata:
  name: quern-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: quern}
  ports:
    - {name: gossip, port: 8301}
---
# Only the web port is open to everyone. Ports 7411 and 7412 also demand credentials, but nothing else
# protects Consul's ports, so your cluster's network plugin must enforce policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: quern
spec:
  podSelector:
    matchLabels: {app: quern}
  ingress:
    - ports: [{port: 8080}]
    - ports: [{port: 7411}, {port: 7412}]
      from: # labeled pods of this namespace, and all pods of labeled namespaces
        - podSelector:
            matchLabels: {quern-client: "true"}
        - namespaceSelector:
            matchLabels: {quern-client: "true"}
    - from:
        - podSelector:
            matchLabels: {app: quern}
---
# Stop only one node at a time, so that it can hand its shards to the others.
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
  serviceName: quern-peers
  replicas: 3 # or more
  # No node is ready without a majority, so pods must start without waiting for each other.
  # Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # Time for a new pod to get its vote in Consul and any shards back, before the next one stops.
  # Kubernetes 1.33 ignores this setting for parallel pods.
  minReadySeconds: 20
  selector:
    matchLabels: {app: quern}
  template:
    metadata:
      labels: {app: quern}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "7412"
    spec:
      # Enough for preStop, the node's drain timeout (25 s), and Consul's departure.
      # If you set QUERN_DRAIN_TIMEOUT for long tasks, keep this 35 s above it.
      terminationGracePeriodSeconds: 60
      enableServiceLinks: false # service links would add variables that begin with QUERN_
      automountServiceAccountToken: false
      affinity: # remove this to try the manifest on one machine
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: quern}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: quern}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: quern
          image: app:1
          imagePullPolicy: IfNotPresent
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: QUERN_NODE
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: QUERN_ZONE # empty before Kubernetes 1.35, which copies this label from the machine
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - {name: QUERN_ADVERTISE, value: "$(POD_IP):7411"} # the node adds the brackets for IPv6
            - {name: QUERN_LISTEN, value: ":7411"}
            - {name: QUERN_HTTP, value: ":7412"}
            - {name: QUERN_CREDENTIALS, value: /credentials} # also for commands in "kubectl exec"
            - {name: QUERN_CLUSTER, value: quern} # as in "quern credentials --cluster"
            # One pod runs all grains, so that transactions take one commit, and the others stand by.
            # If you outgrow one machine, choose "spread"; see "quern help production".
            - {name: QUERN_PLACEMENT, value: leader}
            # If each machine already has a Consul agent, delete initContainers and the volume claim "consul",
            # choose a cluster name that is unique in that Consul, and replace the last variable with these two:
            #   - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
            #   - {name: QUERN_CONSUL, value: "$(HOST_IP):8500"}
            - {name: QUERN_CONSUL, value: "127.0.0.1:8500"}
          envFrom:
            # The bucket, its credentials and the schedule. Without this secret, there are no backups.
            - secretRef: {name: quern-backup, optional: true}
          ports:
            - {name: web, containerPort: 8080}
            - {name: grpc, containerPort: 7411}
            - {name: http, containerPort: 7412}
          # There is no liveness or startup probe: a restart does not help a node that waits for
          # Consul, for a majority or for its data. /readyz accepts plain HTTP even if TLS is on.
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
          lifecycle:
            preStop: {sleep: {seconds: 5}} # until the service sends no more connections
          resources:
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: credentials, mountPath: /credentials, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      initContainers:
        - name: consul
          image: hashicorp/consul:1.21
          restartPolicy: Always # a sidecar, which starts before the node and stops after it
          command:
            - sh
            - -ec
            - |
              # The first three pods are servers, and the others are clients. No agent joins itself,
              # because it would then stop looking for the others.
              for server in quern-0 quern-1 quern-2; do
                if [ "$server" = "$POD_NAME" ]; then
                  set -- "$@" -server -bootstrap-expect=3
                else
                  set -- "$@" -retry-join="$server.quern-peers"
                fi
              done
              # With this file, a server refuses to start after a week without pods.
              rm -f /consul/data/server_metadata.json
              consul agent "$@" -node="$POD_NAME" -bind="$POD_IP" -datacenter="$POD_NAMESPACE" -hcl='
                data_dir = "/consul/data"
                disable_update_check = true
                retry_interval = "1s"
                rejoin_after_leave = true
                ports { dns = -1 serf_wan = -1 }
                performance { raft_multiplier = 1 }
                gossip_lan { probe_interval = "300ms" probe_timeout = "200ms" suspicion_mult = 4 gossip_interval = "100ms" }
                autopilot { min_quorum = 3 server_stabilization_time = "2s" }' &
              agent=$!
              # Consul accepts a new address at once only from an agent that has left. But a server that leaves
              # gives up its vote, and could not get it back while another server is down.
              stop() {
                consul members -status=alive | grep -c ' server ' | grep -qx 3 && consul leave || kill $agent
              }
              trap stop TERM
              wait $agent || wait $agent # the signal interrupts the first wait
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
          resources:
            requests: {cpu: 100m, memory: 200Mi}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: consul, mountPath: /consul/data}
      volumes:
        - {name: credentials, secret: {secretName: quern-credentials, defaultMode: 288}} # 0440
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
    - metadata: {name: consul}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
