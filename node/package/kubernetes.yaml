# Generated from the Helm chart by node/package/render-manifest. It needs the Secret of docs/guide/kubernetes.md.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: posthaste
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: posthaste
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: posthaste-backups
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: ["ReadWriteOnce"]
  resources:
    requests:
      storage: 50Gi
---
apiVersion: v1
kind: Service
metadata:
  name: posthaste
spec:
  clusterIP: None
  # Members find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    app: posthaste
  ports:
    - name: messages
      port: 7400
    - name: metrics
      port: 7401
---
# SQS, plain HTTP and the console, on the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: posthaste-http
spec:
  selector:
    app: posthaste
  ports:
    - name: http
      port: 9324
      targetPort: http
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: posthaste
spec:
  serviceName: posthaste
  replicas: 3
  # All members have to be up for the first start of any.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels:
      app: posthaste
  template:
    metadata:
      labels:
        app: posthaste
    spec:
      # A node finishes its requests and hands over first, which takes up to about 20 s with the stop delay below.
      terminationGracePeriodSeconds: 30
      # Their variables would begin with POSTHASTE_, like settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 7400
        runAsGroup: 7400
        fsGroup: 7400
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                labelSelector:
                  matchLabels:
                    app: posthaste
                topologyKey: kubernetes.io/hostname
      containers:
        - name: posthasted
          image: posthaste:0.2.0
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          args: ["start"]
          ports:
            - name: messages
              containerPort: 7400
            - name: metrics
              containerPort: 7401
            - name: http
              containerPort: 9324
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # Clients learn the members' names, so these must resolve in every namespace.
            - name: DOMAIN
              value: $(NAMESPACE).svc.cluster.local
            - name: POSTHASTE_SECRET
              valueFrom:
                secretKeyRef:
                  name: posthaste
                  key: POSTHASTE_SECRET
            - name: POSTHASTE_CLUSTER
              value: "orders"
            - name: POSTHASTE_MEMBERS
              value: 1=posthaste-0.posthaste.$(DOMAIN):7400,2=posthaste-1.posthaste.$(DOMAIN):7400,3=posthaste-2.posthaste.$(DOMAIN):7400
            - name: POSTHASTE_HTTP
              value: 0.0.0.0:9324
            - name: POSTHASTE_PUBLIC_URL
              value: https://posthaste-http.$(DOMAIN):9324
            - name: POSTHASTE_HTTP_NAMES
              value: posthaste-http,posthaste-http.$(NAMESPACE),posthaste-http.$(NAMESPACE).svc,posthaste-http.$(DOMAIN)
            # Until every machine has taken a stopping node out of the Service.
            - name: POSTHASTE_HTTP_STOP_DELAY
              value: 5s
            # For `kubectl exec`.
            - name: POSTHASTE_PASS
              value: /var/lib/posthaste/admin.pass
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 500m
              memory: 1Gi
          livenessProbe:
            httpGet:
              path: /healthz
              port: metrics
            # A node with much to read opens its log before it serves.
            failureThreshold: 30
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          volumeMounts:
            - name: data
              mountPath: /var/lib/posthaste
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 20Gi
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: posthaste-backup
spec:
  schedule: "17 2 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 21600
      template:
        spec:
          restartPolicy: Never
          # Their variables would begin with POSTHASTE_, like settings.
          enableServiceLinks: false
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 7400
            runAsGroup: 7400
            fsGroup: 7400
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile:
              type: RuntimeDefault
          containers:
            - name: backup
              image: posthaste:0.2.0
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: ["ALL"]
              workingDir: /var/lib/backups
              command: ["sh", "-c"]
              args:
                - |
                  #!/bin/sh
                  # Writes a backup into the current folder, verifies it, and only then deletes all but the newest $KEEP.
                  set -eu
                  umask 077
                  if [ -n "${POSTHASTE_SECRET:-}" ]; then
                      export POSTHASTE_PASS=/tmp/admin.pass
                      posthasted secret --admin-pass "$POSTHASTE_NODES" >"$POSTHASTE_PASS"
                  fi
                  rm -f -- *.unverified *.unverified.tmp
                  name=$(date -u +%Y%m%dT%H%M%SZ)
                  posthaste backup "$name.unverified"
                  posthaste backup --verify "$name.unverified"
                  mv "$name.unverified" "$name.posthaste"
                  sync .
                  printf '%s\n' ????????T??????Z.posthaste | head -n "-$KEEP" | xargs rm -f --
              env:
                - name: NAMESPACE
                  valueFrom:
                    fieldRef:
                      fieldPath: metadata.namespace
                # Clients learn the members' names, so these must resolve in every namespace.
                - name: DOMAIN
                  value: $(NAMESPACE).svc.cluster.local
                - name: POSTHASTE_SECRET
                  valueFrom:
                    secretKeyRef:
                      name: posthaste
                      key: POSTHASTE_SECRET
                - name: POSTHASTE_NODES
                  value: posthaste.$(DOMAIN):7400
                - name: KEEP
                  value: "7"
              # Verifying restores the state in memory, as a node does.
              resources:
                limits:
                  memory: 1Gi
                requests:
                  cpu: 500m
                  memory: 1Gi
              volumeMounts:
                - name: backups
                  mountPath: /var/lib/backups
                - name: tmp
                  mountPath: /tmp
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: posthaste-backups
            - name: tmp
              emptyDir:
                medium: Memory
