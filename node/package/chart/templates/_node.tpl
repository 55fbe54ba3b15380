{{/* The pod template of the StatefulSet. */}}
{{- define "posthaste.node" -}}
{{- $name := include "posthaste.fullname" . }}
{{- $own := omit .Values.env "NAMESPACE" "DOMAIN" "POSTHASTE_SECRET" "POSTHASTE_HTTP_NAMES" }}
{{- $settings := include "posthaste.settings" . | fromYaml }}
{{- with $settings.Error }}{{ fail (print "the settings of a node are invalid: " .) }}{{ end }}
{{- range keys $own }}{{ $_ := unset $settings . }}{{ end -}}
metadata:
  labels:
    app: {{ $name }}
    {{- include "posthaste.podLabels" . | nindent 4 }}
    app.kubernetes.io/component: node
  {{- with .Values.podAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  # The longest that the stop hook keeps a pod which the quorum needs. The node itself stops within about 20 s.
  terminationGracePeriodSeconds: 86400
  {{- include "posthaste.pod" . | nindent 2 }}
  affinity:
    podAntiAffinity:
      {{- $term := dict "topologyKey" .Values.antiAffinity.topologyKey "labelSelector" (dict "matchLabels" (dict "app" $name)) }}
      {{- if .Values.antiAffinity.required }}
      requiredDuringSchedulingIgnoredDuringExecution:
        {{- list $term | toYaml | nindent 8 }}
      {{- else }}
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            {{- toYaml $term | nindent 12 }}
      {{- end }}
  containers:
    - name: posthasted
      {{- include "posthaste.container" . | nindent 6 }}
      args: ["start"]
      ports:
        - name: messages
          containerPort: 7400
        - name: metrics
          containerPort: {{ $own.POSTHASTE_METRICS | default $settings.POSTHASTE_METRICS | splitList ":" | last }}
        - name: http
          containerPort: {{ $own.POSTHASTE_HTTP | default $settings.POSTHASTE_HTTP | splitList ":" | last }}
      env:
        {{- include "posthaste.env" . | nindent 8 }}
        {{- range $variable, $value := $settings }}
        - name: {{ $variable }}
          value: {{ quote $value }}
        {{- end }}
        {{- range $variable, $value := $own }}
        - name: {{ $variable }}
          value: {{ quote $value }}
        {{- end }}
      lifecycle:
        preStop:
          exec:
            command:
              - sh
              - -c
              - |
                {{- .Files.Get "files/keep-quorum.sh" | trim | nindent 16 }}
              - keep-quorum
              - {{ $name }}
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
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
{{- end }}
