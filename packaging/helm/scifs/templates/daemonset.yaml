{{- $name := include "scifs.name" . }}
{{- $memory := include "scifs.mib" .Values.memory }}
{{- $limit := add $memory (include "scifs.mib" .Values.memoryOverhead) }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}
  labels: {{- include "scifs.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "scifs.nodeLabels" . | nindent 6 }}
  updateStrategy:
    type: {{ .Values.updateStrategy }}
    {{- if eq .Values.updateStrategy "RollingUpdate" }}
    rollingUpdate:
      maxUnavailable: 1
    {{- end }}
  minReadySeconds: 5
  template:
    metadata:
      labels: {{- include "scifs.nodeLabels" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "scifs.placement" . | nindent 6 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      # The daemon must see the processes of other pods, to give them the fast path and to fence them.
      hostPID: true
      {{- if .Values.hostNetwork }}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      {{- end }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      containers:
        - name: scifs
          {{- include "scifs.image" . | nindent 10 }}
          command: [scifs-container, /scifs/dsm]
          args:
            - -oname=$(NODE_NAME),memory={{ $memory }}M,secret=/etc/scifs/secret
            {{- if .Values.stateHostPath }}
            - -ostate=/var/lib/scifs
            {{- end }}
            {{- range $key, $value := .Values.options }}
            {{- if has $key (list "name" "memory" "secret" "state" "listen" "join" "found_without") }}
            {{- fail (printf "the chart sets the option %s itself; remove options.%s" $key $key) }}
            {{- else if kindIs "float64" $value }}
            - -o{{ $key }}={{ int $value }}
            {{- else if not (kindIs "bool" $value) }}
            - {{ printf "-o%s=%v" $key $value | quote }}
            {{- else if $value }}
            - -o{{ $key }}
            {{- else if eq $key "encrypt" }}
            {{- /* YAML reads an unquoted off as false. */}}
            - -oencrypt=off
            {{- end }}
            {{- end }}
          env:
            - name: NODE_NAME
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            - name: SCIFS_ADDRESS
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: SCIFS_PORT
              value: {{ int .Values.port | quote }}
            - name: SCIFS_PEERS
              value: {{ $name }}.{{ .Release.Namespace }}.svc
            - name: SCIFS_MIN_NODES
              value: {{ int .Values.minNodes | quote }}
          ports:
            - name: scifs
              containerPort: {{ int .Values.port }}
          securityContext:
            # Kubernetes propagates mounts to the host only from privileged containers.
            privileged: true
          resources:
            requests:
              cpu: {{ .Values.cpuRequest }}
              memory: {{ $limit }}Mi
            limits:
              memory: {{ $limit }}Mi
          # Its failures say what the node is waiting for, which may rightly take any time.
          startupProbe:
            exec:
              command: [scifs, status, /scifs/dsm]
            periodSeconds: 2
            timeoutSeconds: 30
            failureThreshold: 1000000
          # This must not depend on other nodes: a rolling update deletes all unready pods at once, which would
          # end the cluster. There is no liveness probe, because a restart discards the node's pages.
          readinessProbe:
            exec:
              command: [grep, -q, " /scifs/dsm fuse.scifs ", /proc/self/mounts]
            periodSeconds: 5
            timeoutSeconds: 30
          # Hands the pages over, or says in an event why it cannot. Unlike `scifs drain`, it lets the cluster
          # end when all pods terminate. The lock keeps the container until the hook has finished.
          lifecycle:
            preStop:
              exec:
                command: [flock, -s, /run/scifs-container.lock, scifs, leave, /scifs/dsm]
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - name: scifs
              mountPath: /scifs
              mountPropagation: Bidirectional
            - name: secret
              mountPath: /etc/scifs
              readOnly: true
            - name: scratch
              mountPath: /var/tmp
            {{- if .Values.stateHostPath }}
            - name: state
              mountPath: /var/lib/scifs
            {{- end }}
      volumes:
        - name: scifs
          hostPath:
            path: {{ .Values.hostPath }}
            type: DirectoryOrCreate
        - name: secret
          secret:
            secretName: {{ .Values.existingSecret | default $name }}
            defaultMode: 256 # 0400
        - name: scratch
          emptyDir: {}
        {{- with .Values.stateHostPath }}
        - name: state
          hostPath:
            path: {{ . }}
            type: DirectoryOrCreate
        {{- end }}
