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

{{- define "posthaste.env" -}}
- name: NAMESPACE
  valueFrom:
    fieldRef:
      fieldPath: metadata.namespace
# Clients learn the members' names, so these must resolve in every namespace.
- name: DOMAIN
  value: $(NAMESPACE).svc.{{ .Values.clusterDomain }}
{{- if .Values.security.enabled }}
- name: POSTHASTE_SECRET
  valueFrom:
    secretKeyRef:
      name: {{ .Values.security.secretName | default .Release.Name }}
      key: POSTHASTE_SECRET
{{- end }}
{{- end }}

{{- define "posthaste.members" -}}
{{- range $pod := until (int .Values.replicas) }}
{{- if $pod }},{{ end }}{{ add1 $pod }}={{ $.Release.Name }}-{{ $pod }}.{{ $.Release.Name }}.$(DOMAIN):7400
{{- end }}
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
