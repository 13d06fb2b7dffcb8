# Restores the backup that the secret quern-backup names into a new volume for the first pod of kubernetes.yaml.
# Put your image below, and follow the steps in "quern help kubernetes".
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-quern-0
  labels: {app: quern}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Gi} # as in kubernetes.yaml
---
apiVersion: batch/v1
kind: Job
metadata:
  name: quern-restore
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: restore
          image: app:1
          args:
            - restore
            - $(QUERN_BACKUP_DIR)
            # - --at=2026-01-31T14:02:00Z
          envFrom:
            - secretRef: {name: quern-backup}
          resources:
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: data-quern-0}}
        - {name: tmp, emptyDir: {}}
