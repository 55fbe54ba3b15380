{{/*
Refuses an upgrade before Helm changes anything. Each check takes the context and the installed StatefulSet.
Without an API server, as in `helm template`, they find nothing; files/keep-quorum.sh then holds the rollout.
*/}}

{{/* Takes the context and a pod's number. Gives "true" or nothing. */}}
{{- define "posthaste.isReady" -}}
{{- $pod := lookup "v1" "Pod" (first .).Release.Namespace (printf "%s-%d" (include "posthaste.fullname" (first .)) (last .)) }}
{{- if not (dig "metadata" "deletionTimestamp" "" $pod) }}
  {{- range dig "status" "conditions" list $pod }}
    {{- if and (eq .type "Ready") (eq .status "True") }}true{{ end }}
  {{- end }}
{{- end }}
{{- end }}

{{/*
The controller replaces pods from the last to the first, and waits for each. With the policy Parallel it looks neither
at the earlier pods nor at the disruption budget (kubernetes/kubernetes issue 96218).
*/}}
{{- define "posthaste.checkRollout" -}}
{{- $root := first . }}
{{- $name := include "posthaste.fullname" $root }}
{{- $count := min $root.Values.replicas (dig "spec" "replicas" $root.Values.replicas (last .)) }}
{{- $down := list }}
{{- range $pod := until (int $count) }}
  {{- if not (include "posthaste.isReady" (list $root $pod)) }}
    {{- $down = append $down (printf "%s-%d" $name $pod) }}
  {{- else if and $down (le (sub $count (add1 (len $down))) (div $count 2)) }}
    {{- fail (printf "restarting %s-%d would lose the quorum, with %s not ready. Wait for that, or repair it first. If the repair needs this change, see docs/guide/kubernetes.md#rollouts" $name $pod (join " and " $down)) }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "posthaste.checkShrinking" -}}
{{- $root := first . }}
{{- range $pod := untilStep (int $root.Values.replicas) (int (dig "spec" "replicas" 0 (last .))) 1 }}
  {{- if include "posthaste.isReady" (list $root $pod) }}
    {{- fail (printf "%s-%d is still ready. Remove its member before you lower replicas; see docs/guide/kubernetes.md#grow-and-shrink" (include "posthaste.fullname" $root) $pod) }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "posthaste.checkStorage" -}}
{{- $size := (first .).Values.storage.size }}
{{- range dig "spec" "volumeClaimTemplates" list (last .) }}
  {{- $installed := .spec.resources.requests.storage }}
  {{- if ne (include "posthaste.bytes" $installed) (include "posthaste.bytes" $size) }}
    {{- fail (printf "a StatefulSet cannot change storage.size from %s to %s; see docs/guide/kubernetes.md#larger-volumes" $installed $size) }}
  {{- end }}
{{- end }}
{{- end }}
