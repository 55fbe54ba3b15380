{{- if .Values.backup.enabled }}
{{- $name := include "posthaste.fullname" . }}
{{- $claim := .Values.backup.existingClaim | default (printf "%s-backups" $name) }}
{{- if not .Values.backup.existingClaim }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $claim }}
  labels:
    {{- include "posthaste.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- include "posthaste.claim" (dict "className" .Values.backup.className "size" (include "posthaste.backupSize" .)) | nindent 2 }}
---
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "posthaste.cronJob" . }}
  labels:
    {{- include "posthaste.labels" . | nindent 4 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: {{ int .Values.backup.timeoutSeconds }}
      template:
        metadata:
          labels:
            {{- include "posthaste.podLabels" . | nindent 12 }}
            app.kubernetes.io/component: backup
        spec:
          restartPolicy: Never
          {{- include "posthaste.pod" . | nindent 10 }}
          containers:
            - name: backup
              {{- include "posthaste.container" . | nindent 14 }}
              workingDir: /var/lib/backups
              command: ["sh", "-c"]
              args:
                - |
                  {{- .Files.Get "files/backup.sh" | trim | nindent 18 }}
              env:
                {{- include "posthaste.env" . | nindent 16 }}
                - name: POSTHASTE_NODES
                  value: {{ $name }}.$(DOMAIN):7400
                - name: KEEP
                  value: {{ quote .Values.backup.keep }}
              # Verifying restores the state in memory, as a node does.
              resources:
                {{- toYaml .Values.resources | nindent 16 }}
              volumeMounts:
                - name: backups
                  mountPath: /var/lib/backups
                - name: tmp
                  mountPath: /tmp
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: {{ $claim }}
            - name: tmp
              emptyDir:
                medium: Memory
{{- if .Values.backup.reader }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-backups
  labels:
    {{- include "posthaste.labels" . | nindent 4 }}
spec:
  terminationGracePeriodSeconds: 1
  {{- include "posthaste.pod" . | nindent 2 }}
  containers:
    - name: reader
      {{- include "posthaste.container" . | nindent 6 }}
      workingDir: /var/lib/backups
      command: ["sleep", "infinity"]
      volumeMounts:
        - name: backups
          mountPath: /var/lib/backups
          readOnly: true
  volumes:
    - name: backups
      persistentVolumeClaim:
        claimName: {{ $claim }}
{{- end }}
{{- end }}
