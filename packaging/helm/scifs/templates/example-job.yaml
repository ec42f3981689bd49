apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "scifs.name" . }}-example
  labels: {{- include "scifs.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: test
spec:
  completionMode: Indexed
  completions: {{ int .Values.example.pods }}
  # The pods wait for each other, so all must run at once, and one alone cannot be repeated.
  parallelism: {{ int .Values.example.pods }}
  backoffLimit: 0
  activeDeadlineSeconds: 600
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels: {{- include "scifs.labels" . | nindent 8 }}
        app.kubernetes.io/component: example
    spec:
      {{- include "scifs.placement" . | nindent 6 }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "scifs.labels" . | nindent 14 }}
              app.kubernetes.io/component: example
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext:
        runAsUser: 65532
        runAsGroup: 65532
        # The default profiles of the container runtimes forbid userfaultfd(2).
        seccompProfile:
          type: Unconfined
      containers:
        - name: example
          {{- include "scifs.image" . | nindent 10 }}
          command:
            - sh
            - -c
            - |
              until [ -e /scifs/dsm/.scifs-control ]; do echo "waiting for this machine's node"; sleep 2; done
              exec scifs-example "/scifs/dsm/example-$JOB_UID" "$JOB_COMPLETION_INDEX" {{ int .Values.example.pods }}
          env:
            - name: JOB_UID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['batch.kubernetes.io/controller-uid']
            # Gives the fast path without a capability to programs that pass no mapped memory to system calls.
            - name: SCIFS_USER_MODE_ONLY
              value: "1"
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            # With the parent directory and this propagation, the pod also sees mounts that appear later.
            - name: scifs
              mountPath: /scifs
              mountPropagation: HostToContainer
      volumes:
        - name: scifs
          hostPath:
            path: {{ .Values.hostPath }}
            type: DirectoryOrCreate
