{{- if not .Values.existingSecret }}
{{- $before := (lookup "v1" "Secret" .Release.Namespace (include "gossamer.name" .)).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "gossamer.metadata" . | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep # as long as the volumes, which outlive the release
data:
  {{- range list "secret" "web-tokens" }}
  {{ . }}: {{ get $before . | default (randAlphaNum 32 | b64enc) | quote }}
  {{- end }}
{{- end }}
