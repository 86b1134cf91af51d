{{/* The name of all objects. Kubernetes adds 11 characters to that of a StatefulSet, in a label of at most 63. */}}
{{- define "gossamer.name" -}}
{{- $name := ternary .Release.Name (printf "%s-gossamer" .Release.Name) (contains "gossamer" .Release.Name) -}}
{{- $name | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "gossamer.selector" -}}
app.kubernetes.io/name: gossamer
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "gossamer.metadata" -}}
name: {{ include "gossamer.name" . }}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "gossamer.selector" . | nindent 2 }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The name that has the addresses of all pods, with their port. */}}
{{- define "gossamer.address" -}}
{{ include "gossamer.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:{{ .Values.ports.mesh }}
{{- end }}

{{/* Any value as quoted text. quote alone writes 1e+07. */}}
{{- define "gossamer.text" -}}
{{ ternary . (toJson .) (kindIs "string" .) | quote }}
{{- end }}

{{- define "gossamer.secret" -}}
{{ .Values.existingSecret | default (include "gossamer.name" .) }}
{{- end }}
