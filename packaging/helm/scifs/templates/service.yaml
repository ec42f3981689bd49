apiVersion: v1
kind: Service
metadata:
  name: {{ include "scifs.name" . }}
  labels: {{- include "scifs.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # A node must ask every other pod before it founds a cluster, including those that start or terminate.
  publishNotReadyAddresses: true
  selector: {{- include "scifs.nodeLabels" . | nindent 4 }}
  ports:
    - name: scifs
      port: {{ int .Values.port }}
