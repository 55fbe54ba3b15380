{{/*
`helm upgrade --reuse-values` renders these templates with the defaults of the installed chart. So a value that 0.1.3
lacks may be absent, and so may its parent: write `(.Values.rollout).paused`.
*/}}

{{- define "posthaste.name" -}}
{{ .Values.nameOverride | default .Chart.Name | trunc 63 | trimSuffix "-" }}
{{- end }}

{{/* Takes a name and a length. A hash keeps long names with the same beginning apart. */}}
{{- define "posthaste.shorten" -}}
{{- $name := first . }}
{{- if le (len $name) (last .) }}
{{- $name }}
{{- else }}
{{- trunc (int (sub (last .) 9)) $name | trimSuffix "-" }}-{{ sha256sum $name | trunc 8 }}
{{- end }}
{{- end }}

{{/*
The name of the StatefulSet, and its label `app`. Claims and member addresses derive from it, so it must never change.
Up to 0.1.3 a dependency took the bare name of the release too. Its Service tells, which outlasts a restore.
*/}}
{{- define "posthaste.fullname" -}}
{{- $name := .Release.Name }}
{{- $chart := include "posthaste.name" . }}
{{- if .Values.fullnameOverride }}
  {{- $name = .Values.fullnameOverride }}
{{- else if and (or .Values.nameOverride (contains "/charts/" .Template.BasePath)) (not (contains $chart $name)) }}
  {{- $service := lookup "v1" "Service" .Release.Namespace $name }}
  {{- $port := dig "spec" "ports" (list dict) $service | first }}
  {{- $owner := dig "metadata" "labels" "app.kubernetes.io/name" $chart $service }}
  {{- $release := dig "metadata" "annotations" "meta.helm.sh/release-name" "" $service }}
  {{- if not (and (eq (print $port.name ":" $port.port) "messages:7400") (eq $owner $chart) (eq $release $name)) }}
    {{- $name = printf "%s-%s" $name $chart }}
  {{- end }}
{{- end }}
{{- /* The controller adds 11 characters for a label of at most 63. */}}
{{- include "posthaste.shorten" (list $name 52) }}
{{- end }}

{{- define "posthaste.cronJob" -}}
{{ include "posthaste.shorten" (list (include "posthaste.fullname" .) 45) }}-backup
{{- end }}

{{/* Without versions, which would restart the pods for each new chart. */}}
{{- define "posthaste.podLabels" -}}
app.kubernetes.io/name: {{ include "posthaste.name" . | quote }}
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{- define "posthaste.labels" -}}
{{ include "posthaste.podLabels" . }}
app.kubernetes.io/version: {{ quote .Chart.AppVersion }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimSuffix "-" }}
{{- end }}

{{- define "posthaste.pod" -}}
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
{{- range $key, $value := dict "imagePullSecrets" .Values.image.pullSecrets "nodeSelector" .Values.nodeSelector "tolerations" .Values.tolerations }}
{{- with $value }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "posthaste.container" -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: ["ALL"]
{{- end }}

{{/* The variables that others refer to, and so come first. */}}
{{- define "posthaste.env" -}}
- name: NAMESPACE
  {{- with .Values.env.NAMESPACE }}
  value: {{ quote . }}
  {{- else }}
  valueFrom:
    fieldRef:
      fieldPath: metadata.namespace
  {{- end }}
# Clients learn the members' names, so these must resolve in every namespace.
- name: DOMAIN
  value: {{ .Values.env.DOMAIN | default (print "$(NAMESPACE).svc." .Values.clusterDomain) | quote }}
{{- if hasKey .Values.env "POSTHASTE_SECRET" }}
- name: POSTHASTE_SECRET
  value: {{ quote .Values.env.POSTHASTE_SECRET }}
{{- else if .Values.security.enabled }}
- name: POSTHASTE_SECRET
  valueFrom:
    secretKeyRef:
      name: {{ .Values.security.secretName | default (include "posthaste.fullname" .) }}
      key: POSTHASTE_SECRET
{{- end }}
{{- end }}

{{/* The settings of a node, before `env` is merged into them. */}}
{{- define "posthaste.settings" -}}
{{- $name := include "posthaste.fullname" . }}
POSTHASTE_CLUSTER: {{ quote .Values.clusterName }}
POSTHASTE_MEMBERS: {{ range $pod := until (int .Values.replicas) }}
{{- if $pod }},{{ end }}{{ add1 $pod }}={{ $name }}-{{ $pod }}.{{ $name }}.$(DOMAIN):7400
{{- end }}
# These accept IPv4 too.
POSTHASTE_LISTEN: "[::]:7400"
POSTHASTE_METRICS: "[::]:7401"
POSTHASTE_HTTP: "[::]:9324"
POSTHASTE_PUBLIC_URL: {{ .Values.publicUrl | default (printf "%s://%s-http.$(DOMAIN):9324" (ternary "https" "http" .Values.security.enabled) $name) | quote }}
POSTHASTE_HTTP_NAMES: {{ $name }}-http,{{ $name }}-http.$(NAMESPACE),{{ $name }}-http.$(NAMESPACE).svc,{{ $name }}-http.$(DOMAIN)
{{- with .Values.env.POSTHASTE_HTTP_NAMES }},{{ . }}{{ end }}
# Until every host has taken a stopping node out of the Service.
POSTHASTE_HTTP_STOP_DELAY: 5s
{{- if .Values.security.enabled }}
# For `kubectl exec` and the stop hook.
POSTHASTE_PASS: /var/lib/posthaste/admin.pass
{{- else }}
POSTHASTE_INSECURE: "true"
{{- end }}
{{- with .Values.holdFeatureLevel }}
POSTHASTE_HOLD_FEATURE_LEVEL: {{ quote . }}
{{- end }}
{{- if .Values.restore.backup }}
POSTHASTE_RESTORE_BACKUP: /var/lib/posthaste/restore.posthaste
{{- end }}
{{- with .Values.restore.volumes }}
POSTHASTE_RESTORE_VOLUMES: {{ quote . }}
{{- end }}
{{- end }}

{{/* The bytes of a quantity such as 20Gi. */}}
{{- define "posthaste.bytes" -}}
{{- $unit := regexFind "[A-Za-z]*$" (toString .) }}
{{- $factors := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 0x400 "Mi" 0x100000 "Gi" 0x40000000 "Ti" 0x10000000000 "Pi" 0x4000000000000 }}
{{- mulf (trimSuffix $unit (toString .)) (get $factors $unit | required (printf "%v is no size; write it like 20Gi" .)) | ceil | int64 }}
{{- end }}

{{/* An existing claim keeps its size, since its storage class may not let it grow. */}}
{{- define "posthaste.backupSize" -}}
{{- $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (print (include "posthaste.fullname" .) "-backups") }}
{{- $bytes := mul (include "posthaste.bytes" .Values.storage.size) (add1 .Values.backup.keep) }}
{{- .Values.backup.size | default (dig "spec" "resources" "requests" "storage" (printf "%dGi" (divf $bytes 0x40000000 | ceil | int64)) $claim) }}
{{- end }}

{{- define "posthaste.claim" -}}
accessModes: ["ReadWriteOnce"]
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests:
    storage: {{ .size }}
{{- end }}
