{{- with .Values.config }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "gossamer.metadata" $ | nindent 2 }}
data:
  gossamer.toml: {{ toToml . | quote }}
{{- end }}
