{{- if .Values.backup.enabled }}
{{- $claim := .Values.backup.existingClaim | default (printf "%s-backups" .Release.Name) }}
{{- if not .Values.backup.existingClaim }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $claim }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- include "posthaste.claim" .Values.backup | nindent 2 }}
---
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-backup
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: {{ int .Values.backup.timeoutSeconds }}
      template:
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
                  value: {{ .Release.Name }}.$(DOMAIN):7400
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
  name: {{ .Release.Name }}-backups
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
