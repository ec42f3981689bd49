{{/* Leaves room for the suffixes of the example's pods. */}}
{{- define "scifs.name" -}}
{{- $name := contains "scifs" .Release.Name | ternary .Release.Name (printf "%s-scifs" .Release.Name) -}}
{{- $name | trunc 48 | trimSuffix "-" -}}
{{- end -}}

{{- define "scifs.labels" -}}
app.kubernetes.io/name: scifs
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "scifs.nodeLabels" -}}
{{ include "scifs.labels" . }}
app.kubernetes.io/component: node
{{- end -}}

{{- define "scifs.image" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion | toString) }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end -}}

{{/* The part of a pod's specification that puts it on the machines that have a node. */}}
{{- define "scifs.placement" -}}
nodeSelector: {{- merge (dict "kubernetes.io/os" "linux") .Values.nodeSelector | toYaml | nindent 2 }}
{{- with .Values.affinity }}
affinity: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* Converts a size in Mi or Gi to a number of MiB. */}}
{{- define "scifs.mib" -}}
{{- mul (regexFind "^[0-9]+" .) (hasSuffix "Gi" . | ternary 1024 1) -}}
{{- end -}}
