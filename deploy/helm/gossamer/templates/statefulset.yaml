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
        {{- range $name, $value := .Values.podLabels }}
        {{- if hasKey (include "gossamer.selector" $ | fromYaml) $name }}
        {{- fail (printf "podLabels cannot set %s, by which the chart finds its pods" $name) }}
        {{- end }}
        {{ quote $name }}: {{ include "gossamer.text" $value }}
        {{- end }}
      annotations:
        {{- with .Values.config }}
        checksum/config: {{ toJson . | sha256sum | quote }}
        {{- end }}
        {{- range $name, $value := .Values.podAnnotations }}
        {{ quote $name }}: {{ include "gossamer.text" $value }}
        {{- end }}
    spec:
      terminationGracePeriodSeconds: {{ add .Values.graceSeconds 90 }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      automountServiceAccountToken: {{ .Values.automountServiceAccountToken | default false }}
      enableServiceLinks: false # they would set variables that begin with GOSSAMER_
      shareProcessNamespace: true # the pod's process 1 then reaps the orphans of programs that agents start
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      {{- with .Values.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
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
            {{- if .Values.config }}
            - --config=/etc/gossamer/gossamer.toml
            {{- end }}
            {{- if .Values.invitationSecret }}
            - --invite=/run/secrets/invitation/invite
            {{- end }}
            {{- if .Values.merge }}
            - --merge
            {{- end }}
            {{- range .Values.args }}
            - {{ include "gossamer.text" . }}
            {{- end }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: GOSSAMER_MACHINE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: GOSSAMER_DATA, value: /data/node}
            {{- if or .Values.keepSecret (not .Values.invitationSecret) }}
            - {name: GOSSAMER_SECRET_FILE, value: /run/secrets/gossamer/secret}
            {{- end }}
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          {{- with .Values.envFrom }}
          envFrom: {{ toJson . }}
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
            httpGet: {path: "/readyz{{ if .Values.waitForAgents }}?agents{{ end }}", port: web}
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
            {{- if .Values.config }}
            - {name: gossamer-config, mountPath: /etc/gossamer, readOnly: true}
            {{- end }}
            {{- if .Values.invitationSecret }}
            - {name: gossamer-invitation, mountPath: /run/secrets/invitation, readOnly: true}
            {{- end }}
            {{- range .Values.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - {name: secret, secret: {secretName: {{ include "gossamer.secret" . | quote }}, defaultMode: 288}} # 0440
        - {name: tmp, emptyDir: {}}
        {{- if .Values.config }}
        - {name: gossamer-config, configMap: {name: {{ include "gossamer.name" . }}}}
        {{- end }}
        {{- with .Values.invitationSecret }}
        - {name: gossamer-invitation, secret: {secretName: {{ quote . }}, defaultMode: 288}}
        {{- end }}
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
