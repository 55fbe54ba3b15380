{{- if and .Values.restore.backup .Values.restore.volumes }}
{{- fail "set either restore.backup or restore.volumes, not both" }}
{{- end }}
{{- $name := include "posthaste.fullname" . }}
{{- $template := include "posthaste.node" . }}
{{- $isPaused := (.Values.rollout).paused | default false }}
{{- $checksum := print $template $isPaused | sha256sum }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- include "posthaste.checkStorage" (list . $installed) }}
{{- include "posthaste.checkShrinking" (list . $installed) }}
{{- $installedChecksum := dig "metadata" "annotations" "checksum/pods" "" $installed }}
{{- if and $isPaused $installed (not $installedChecksum) }}
{{- /* The API server has defaulted its `rollingUpdate`, which Helm does not own and so cannot remove. */}}
{{- fail (printf "the StatefulSet of chart 0.1.3 cannot be paused. Run `kubectl delete statefulset %s --namespace %s --cascade=orphan`, which leaves its pods running, and try again" $name .Release.Namespace) }}
{{- else if and (not $isPaused) (ne $checksum $installedChecksum) }}
{{- include "posthaste.checkRollout" (list . $installed) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "posthaste.labels" . | nindent 4 }}
  annotations:
    checksum/pods: {{ quote $checksum }}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.replicas }}
  # All members have to be up for the first start of any.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  updateStrategy:
    {{- if $isPaused }}
    type: OnDelete
    {{- else }}
    type: RollingUpdate
    # Stated, so that Helm owns it and can remove it for a pause.
    rollingUpdate:
      partition: 0
    {{- end }}
  selector:
    matchLabels:
      app: {{ $name }}
  template:
    {{- $template | nindent 4 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        {{- include "posthaste.claim" .Values.storage | nindent 8 }}
