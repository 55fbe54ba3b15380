# Three nodes, each with a disk and a name that stay its own: kubectl apply -f node/package/kubernetes.yaml
# The cluster is secured if the Secret `posthaste` is there at its first start. See docs/guide/containers.md.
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
apiVersion: v1
kind: ConfigMap
metadata:
  name: posthaste
data:
  # The Secret of a secured cluster overrides it with https.
  SCHEME: http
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
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: posthaste
spec:
  serviceName: posthaste
  replicas: 3
  # All founders have to be up for the first start of any.
  podManagementPolicy: Parallel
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
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app: posthaste
      containers:
        - name: posthasted
          image: posthaste:0.1.3
          args: ["start"]
          ports:
            - name: messages
              containerPort: 7400
            - name: metrics
              containerPort: 7401
            - name: http
              containerPort: 9324
          envFrom:
            - configMapRef:
                name: posthaste
            # POSTHASTE_SECRET and SCHEME.
            - secretRef:
                name: posthaste
                optional: true
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # Clients learn the members' names, so these must resolve in every namespace.
            - name: DOMAIN
              value: $(NAMESPACE).svc.cluster.local
            - name: POSTHASTE_CLUSTER
              value: orders
            - name: POSTHASTE_MEMBERS
              value: "1=posthaste-0.posthaste.$(DOMAIN):7400,\
                2=posthaste-1.posthaste.$(DOMAIN):7400,\
                3=posthaste-2.posthaste.$(DOMAIN):7400"
            - name: POSTHASTE_HTTP
              value: 0.0.0.0:9324
            - name: POSTHASTE_PUBLIC_URL
              value: $(SCHEME)://posthaste-http.$(DOMAIN):9324
            - name: POSTHASTE_HTTP_NAMES
              value: posthaste-http,posthaste-http.$(NAMESPACE),posthaste-http.$(NAMESPACE).svc
            # Until every machine has taken a stopping node out of the Service.
            - name: POSTHASTE_HTTP_STOP_DELAY
              value: 5s
          resources:
            requests:
              cpu: 500m
              memory: 1Gi
            limits:
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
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
