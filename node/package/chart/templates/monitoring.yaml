{{- if .Values.monitoring.enabled }}
{{- $name := include "posthaste.fullname" . }}
{{- $labels := merge (dict) .Values.monitoring.labels (include "posthaste.labels" . | fromYaml) }}
{{- $secret := .Values.monitoring.secretName | default (printf "%s-metrics" $name) }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels:
      app: {{ $name }}
  podMetricsEndpoints:
    - port: metrics
      interval: 15s
      # The alerts take each job whose name begins with `posthaste` for one cluster.
      relabelings:
        - targetLabel: job
          replacement: posthaste/{{ .Release.Namespace }}/{{ $name }}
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
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  {{- .Files.Get "files/alerts.yml" | fromYaml | toYaml | nindent 2 }}
{{- if .Values.backup.enabled }}
{{- $cronJob := include "posthaste.cronJob" . }}
{{- $it := printf "{namespace=%q, cronjob=%q}" .Release.Namespace $cronJob }}
{{- $scheduled := printf "max by (namespace, cronjob) (kube_cronjob_status_last_schedule_time%s)" $it }}
{{- $succeeded := printf "max by (namespace, cronjob) (kube_cronjob_status_last_successful_time%s)" $it }}
{{- $unfinished := printf "%s unless (%s >= %s)" $scheduled $succeeded $scheduled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $cronJob }}
  labels: {{ toJson $labels }}
spec:
  groups:
    - name: posthaste-backups
      rules:
        - alert: PosthasteBackupFailed
          expr: {{ printf "%s unless on (namespace, cronjob) kube_cronjob_status_active%s > 0" $unfinished $it | quote }}
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: The last backup job of {{ .Release.Namespace }}/{{ $name }} has failed.
            description: >-
              Read the log of its pod. If the volume is full, raise backup.size or lower backup.keep; see
              docs/guide/kubernetes.md#backups.
        # Jobs that hang until their deadline can follow each other without a pause, which the first alert needs.
        - alert: PosthasteBackupOverdue
          expr: {{ quote $unfinished }}
          for: {{ add .Values.backup.timeoutSeconds 600 }}s
          labels:
            severity: warning
          annotations:
            summary: No backup job of {{ .Release.Namespace }}/{{ $name }} has succeeded within its deadline.
            description: >-
              Check that its pod starts and can mount the claim, and read its log; see docs/guide/kubernetes.md#backups.
        - alert: PosthasteBackupUnmonitored
          expr: {{ printf "absent(kube_cronjob_spec_suspend%s == 0)" $it | quote }}
          for: 1h
          labels:
            severity: warning
          annotations:
            summary: Prometheus sees no active schedule for the backups of {{ .Release.Namespace }}/{{ $name }}.
            description: >-
              The CronJob {{ $cronJob }} is suspended or deleted, or Prometheus does not scrape kube-state-metrics.
{{- end }}
{{- end }}
