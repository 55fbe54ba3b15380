{{- if .Values.monitoring.enabled }}
{{- $secret := .Values.monitoring.secretName | default (printf "%s-metrics" .Release.Name) }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  selector:
    matchLabels:
      app: {{ .Release.Name }}
  podMetricsEndpoints:
    - port: metrics
      interval: 15s
      # The alerts take each job whose name begins with `posthaste` for one cluster.
      relabelings:
        - targetLabel: job
          replacement: posthaste/{{ .Release.Namespace }}/{{ .Release.Name }}
      {{- if .Values.security.enabled }}
      scheme: https
      authorization:
        credentials:
          name: {{ $secret }}
          key: token
      tlsConfig:
        # Pods are scraped by their IP addresses, which are in no certificate.
        serverName: localhost
        ca:
          secret:
            name: {{ $secret }}
            key: ca.crt
      {{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  {{- .Files.Get "files/alerts.yml" | fromYaml | toYaml | nindent 2 }}
{{- end }}
