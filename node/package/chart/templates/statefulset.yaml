{{- if and .Values.restore.backup .Values.restore.volumes }}
{{- fail "set either restore.backup or restore.volumes, not both" }}
{{- end }}
{{- $name := .Release.Name }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.replicas }}
  # All members have to be up for the first start of any.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels:
      app: {{ $name }}
  template:
    metadata:
      labels:
        app: {{ $name }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      # A node finishes its requests and hands over first, which takes up to about 20 s with the stop delay below.
      terminationGracePeriodSeconds: 30
      {{- include "posthaste.pod" . | nindent 6 }}
      affinity:
        podAntiAffinity:
          {{- $term := dict "topologyKey" .Values.antiAffinity.topologyKey "labelSelector" (dict "matchLabels" (dict "app" $name)) }}
          {{- if .Values.antiAffinity.required }}
          requiredDuringSchedulingIgnoredDuringExecution:
            {{- list $term | toYaml | nindent 12 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                {{- toYaml $term | nindent 16 }}
          {{- end }}
      containers:
        - name: posthasted
          {{- include "posthaste.container" . | nindent 10 }}
          args: ["start"]
          ports:
            - name: messages
              containerPort: 7400
            - name: metrics
              containerPort: 7401
            - name: http
              containerPort: 9324
          env:
            {{- include "posthaste.env" . | nindent 12 }}
            - name: POSTHASTE_CLUSTER
              value: {{ quote .Values.clusterName }}
            - name: POSTHASTE_MEMBERS
              value: {{ include "posthaste.members" . }}
            - name: POSTHASTE_HTTP
              value: 0.0.0.0:9324
            - name: POSTHASTE_PUBLIC_URL
              value: {{ .Values.publicUrl | default (printf "%s://%s-http.$(DOMAIN):9324" (ternary "https" "http" .Values.security.enabled) $name) }}
            - name: POSTHASTE_HTTP_NAMES
              value: {{ $name }}-http,{{ $name }}-http.$(NAMESPACE),{{ $name }}-http.$(NAMESPACE).svc,{{ $name }}-http.$(DOMAIN)
            # Until every machine has taken a stopping node out of the Service.
            - name: POSTHASTE_HTTP_STOP_DELAY
              value: 5s
            {{- if .Values.security.enabled }}
            # For `kubectl exec`.
            - name: POSTHASTE_PASS
              value: /var/lib/posthaste/admin.pass
            {{- else if not (hasKey .Values.env "POSTHASTE_INSECURE") }}
            - name: POSTHASTE_INSECURE
              value: "true"
            {{- end }}
            {{- with .Values.holdFeatureLevel }}
            - name: POSTHASTE_HOLD_FEATURE_LEVEL
              value: {{ quote . }}
            {{- end }}
            {{- if .Values.restore.backup }}
            - name: POSTHASTE_RESTORE_BACKUP
              value: /var/lib/posthaste/restore.posthaste
            {{- end }}
            {{- with .Values.restore.volumes }}
            - name: POSTHASTE_RESTORE_VOLUMES
              value: {{ quote . }}
            {{- end }}
            {{- range $variable, $value := .Values.env }}
            - name: {{ $variable }}
              value: {{ quote $value }}
            {{- end }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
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
        {{- include "posthaste.claim" .Values.storage | nindent 8 }}
