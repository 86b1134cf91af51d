{{- $host := ternary "[$(POD_IP)]" "$(POD_IP)" .Values.ipv6 -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "gossamer.metadata" . | nindent 2 }}
spec:
  serviceName: {{ include "gossamer.name" . }}
  {{- if not .Values.autoscaling.enabled }}
  replicas: {{ .Values.replicas }}
  {{- end }}
  podManagementPolicy: OrderedReady # pods stop one at a time, so each has the whole time for its hand-over
  selector:
    matchLabels:
      {{- include "gossamer.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "gossamer.selector" . | nindent 8 }}
      annotations:
        {{- range $name, $value := .Values.podAnnotations }}
        {{ quote $name }}: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
        {{- end }}
    spec:
      terminationGracePeriodSeconds: {{ add .Values.graceSeconds 90 }}
      automountServiceAccountToken: false
      enableServiceLinks: false # they would set variables that begin with GOSSAMER_
      shareProcessNamespace: true # the pod's process 1 then reaps the orphans of programs that agents start
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "gossamer.selector" . | nindent 14 }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: node
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [gossamer]
          args:
            {{- if .Values.program }}
            - run
            - {{ .Values.program | quote }}
            {{- else }}
            - up
            {{- end }}
            - $(POD_NAME)
            - {{ printf "--mesh=%s" .Values.mesh | quote }}
            - --listen={{ $host }}:{{ .Values.ports.mesh }}
            - --join=dns://{{ include "gossamer.address" . }}
            - --no-discovery
            - --grace={{ .Values.graceSeconds }}
            - --web={{ $host }}:{{ .Values.ports.web }}
            - --web-tokens=/run/secrets/gossamer/web-tokens
            - --log-format=json
            {{- range .Values.args }}
            - {{ ternary . (toJson .) (kindIs "string" .) | quote }}{{/* quote alone writes 1e+07 */}}
            {{- end }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: GOSSAMER_DATA, value: /data/node}
            - {name: GOSSAMER_SECRET_FILE, value: /run/secrets/gossamer/secret}
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: mesh, containerPort: {{ .Values.ports.mesh }}}
            - {name: web, containerPort: {{ .Values.ports.web }}}
          startupProbe: # five minutes for the imports of your program
            httpGet: {path: /healthz, port: web}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 150
          livenessProbe: # a minute, so that a step that blocks the event loop for a while is not cut
            httpGet: {path: /healthz, port: web}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: web}
            periodSeconds: 5
            timeoutSeconds: 6
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /run/secrets/gossamer, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- range .Values.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - {name: secret, secret: {secretName: {{ include "gossamer.secret" . | quote }}, defaultMode: 288}} # 0440
        - {name: tmp, emptyDir: {}}
        {{- range .Values.volumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates: # they stay when a pod is scaled away, with what it could not hand over
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size | quote }}
