{{- if not .Values.existingSecret }}
{{- $name := include "scifs.name" . }}
{{- $current := lookup "v1" "Secret" .Release.Namespace $name }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "scifs.labels" . | nindent 4 }}
# Nodes with another secret could not join, so a tool that renders a new one must fail to apply it.
immutable: true
data:
  secret: {{ dig "data" "secret" (randBytes 32) $current | quote }}
{{- end }}
