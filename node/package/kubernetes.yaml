# Generated from the Helm chart by node/package/render-manifest. It needs the Secret of docs/guide/kubernetes.md.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: posthaste
  labels:
    app.kubernetes.io/name: "posthaste"
    app.kubernetes.io/instance: "posthaste"
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: posthaste-0.2.0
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
  labels:
    app.kubernetes.io/name: "posthaste"
    app.kubernetes.io/instance: "posthaste"
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: posthaste-0.2.0
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: ["ReadWriteOnce"]
  resources:
    requests:
      storage: 160Gi
---
apiVersion: v1
kind: Service
metadata:
  name: posthaste
  labels:
    app.kubernetes.io/name: "posthaste"
    app.kubernetes.io/instance: "posthaste"
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: posthaste-0.2.0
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
  labels:
    app.kubernetes.io/name: "posthaste"
    app.kubernetes.io/instance: "posthaste"
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: posthaste-0.2.0
spec:
  selector:
    app: posthaste
  ports:
    - name: http
      port: 9324
      targetPort: http
---
# Resolves to the pods that are ready and not terminating. A stopping pod counts them.
apiVersion: v1
kind: Service
metadata:
  name: posthaste-ready
  labels:
    app.kubernetes.io/name: "posthaste"
    app.kubernetes.io/instance: "posthaste"
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: posthaste-0.2.0
spec:
  clusterIP: None
  selector:
    app: posthaste
  ports:
    - name: messages
      port: 7400
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: posthaste
  labels:
    app.kubernetes.io/name: "posthaste"
    app.kubernetes.io/instance: "posthaste"
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: posthaste-0.2.0
  annotations:
    checksum/pods: "e6d201a2f623f13941d3e3ffd1244b05ca9f61640664a5b8725da8ac776e922f"
spec:
  serviceName: posthaste
  replicas: 3
  # All members have to be up for the first start of any.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  updateStrategy:
    type: RollingUpdate
    # Stated, so that Helm owns it and can remove it for a pause.
    rollingUpdate:
      partition: 0
  selector:
    matchLabels:
      app: posthaste
  template:
    metadata:
      labels:
        app: posthaste
        app.kubernetes.io/name: "posthaste"
        app.kubernetes.io/instance: "posthaste"
        app.kubernetes.io/component: node
    spec:
      # The longest that the stop hook keeps a pod which the quorum needs. The node itself stops within about 20 s.
      terminationGracePeriodSeconds: 86400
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
          requiredDuringSchedulingIgnoredDuringExecution:
            - labelSelector:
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
              value: "$(NAMESPACE).svc.cluster.local"
            - name: POSTHASTE_SECRET
              valueFrom:
                secretKeyRef:
                  name: posthaste
                  key: POSTHASTE_SECRET
            - name: POSTHASTE_CLUSTER
              value: "orders"
            - name: POSTHASTE_HTTP
              value: "[::]:9324"
            - name: POSTHASTE_HTTP_NAMES
              value: "posthaste-http,posthaste-http.$(NAMESPACE),posthaste-http.$(NAMESPACE).svc,posthaste-http.$(DOMAIN)"
            - name: POSTHASTE_HTTP_STOP_DELAY
              value: "5s"
            - name: POSTHASTE_LISTEN
              value: "[::]:7400"
            - name: POSTHASTE_MEMBERS
              value: "1=posthaste-0.posthaste.$(DOMAIN):7400,2=posthaste-1.posthaste.$(DOMAIN):7400,3=posthaste-2.posthaste.$(DOMAIN):7400"
            - name: POSTHASTE_METRICS
              value: "[::]:7401"
            - name: POSTHASTE_PASS
              value: "/var/lib/posthaste/admin.pass"
            - name: POSTHASTE_PUBLIC_URL
              value: "https://posthaste-http.$(DOMAIN):9324"
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - |
                    #!/bin/sh
                    # Waits until the cluster has a quorum without this pod. $1 is the name of the StatefulSet.
                    own=$(uname -n).$1.
                    # An election hides the ready pods for a moment, so it takes several rounds to conclude that there are none.
                    rounds=0
                    while [ "$rounds" -lt 5 ]; do
                        ready=$(getent ahosts "$1-ready.$DOMAIN" | grep -c STREAM)
                        # With no other pod ready, the quorum is lost already, or all pods are being deleted.
                        if [ "$ready" -eq 0 ] || ! members=$(posthaste --json --timeout 5s members); then
                            rounds=$((rounds + 1))
                        else
                            rounds=0
                            voters=$(echo "$members" | grep '"role":"voter"')
                            quorum=$(($(echo "$voters" | grep -c .) / 2 + 1))
                            # The leader knows of a dead host long before Kubernetes does.
                            others=$(echo "$voters" | grep -vF "\"$own" | grep -c '"in_touch":true')
                            [ "$ready" -lt "$quorum" ] || [ "$others" -lt "$quorum" ] || exit 0
                        fi
                        sleep 1
                    done
                  - keep-quorum
                  - posthaste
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
            terminationGracePeriodSeconds: 30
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
  labels:
    app.kubernetes.io/name: "posthaste"
    app.kubernetes.io/instance: "posthaste"
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: posthaste-0.2.0
spec:
  schedule: "17 2 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 21600
      template:
        metadata:
          labels:
            app.kubernetes.io/name: "posthaste"
            app.kubernetes.io/instance: "posthaste"
            app.kubernetes.io/component: backup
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
                  # Writes a backup into the current folder and verifies it. The newest $KEEP verified backups always stay.
                  set -eu
                  umask 077
                  if [ -n "${POSTHASTE_SECRET:-}" ]; then
                      export POSTHASTE_PASS=/tmp/admin.pass
                      posthasted secret --admin-pass "$POSTHASTE_NODES" >"$POSTHASTE_PASS"
                  fi
                  prune() {
                      rm -f -- *.unverified *.unverified.tmp
                      printf '%s\n' ????????T??????Z.posthaste | head -n "-$KEEP" | xargs rm -f --
                  }
                  # Also at first, so that a lower $KEEP makes room on a full volume.
                  prune
                  name=$(date -u +%Y%m%dT%H%M%SZ)
                  posthaste backup "$name.unverified"
                  posthaste backup --verify "$name.unverified"
                  mv "$name.unverified" "$name.posthaste"
                  sync .
                  prune
              env:
                - name: NAMESPACE
                  valueFrom:
                    fieldRef:
                      fieldPath: metadata.namespace
                # Clients learn the members' names, so these must resolve in every namespace.
                - name: DOMAIN
                  value: "$(NAMESPACE).svc.cluster.local"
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
