{{- if and .Values.racksFromZones (semverCompare "<1.35.0-0" .Capabilities.KubeVersion.Version) }}
{{- fail "racksFromZones needs Kubernetes 1.35, which copies the zone of a machine to its pods" }}
{{- end }}
{{- $httpPorts := include "corelog.httpPorts" . | fromYaml }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "corelog.metadata" . | nindent 2 }}
spec:
  serviceName: {{ include "corelog.name" . }}
  replicas: {{ .Values.replicas }}
  # No node becomes ready alone. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "corelog.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "corelog.selector" . | nindent 8 }}
      annotations:
        checksum/config: {{ include "corelog.properties" . | sha256sum | quote }}
    spec:
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add .Values.safeToStopSeconds 60 }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- $pods := dict "matchLabels" (include "corelog.selector" . | fromYaml) }}
      {{- $machine := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $pods }}
      affinity:
        podAntiAffinity:
          {{- if .Values.requireSeparateMachines }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $machine }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $machine }}}]
          {{- end }}
      {{- if .Values.racksFromZones }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector: {{ toJson $pods }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {{ toJson .Values.seccompProfile }}
      containers:
        - name: corelog
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - start
            - --config=/etc/corelog/config/server.properties
            # The root of a volume may have a lost+found.
            - --data-dir=/var/lib/corelog/data
            - --node-id=$(POD_INDEX)
            - --peer-advertise=$(POD_NAME).{{ include "corelog.domain" . }}:9093
            - --metrics=0.0.0.0:9644
            - --cores={{ .Values.cores }}
            - --memory={{ .Values.memory }}
            {{- if .Values.racksFromZones }}
            - --rack=$(POD_ZONE)
            {{- end }}
            {{- range $name, $port := $httpPorts }}
            - --{{ $name }}=0.0.0.0:{{ $port }}
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          {{- with .Values.extraEnvFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_INDEX
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            {{- if .Values.racksFromZones }}
            - name: POD_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- end }}
            - name: KAFKA_ADVERTISED_LISTENERS
              value: KAFKA://$(POD_NAME).{{ include "corelog.domain" . }}:9092
            - name: CORELOG_PEER_SECRET
              valueFrom:
                secretKeyRef:
                  name: {{ .Values.peerSecretName | default (printf "%s-peer" (include "corelog.name" .)) }}
                  key: secret
            {{- with .Values.sasl.secretName }}
            - name: KAFKA_CORELOG_SASL_INITIAL_PASSWORD
              valueFrom: {secretKeyRef: {name: {{ . }}, key: password}}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: peer, containerPort: 9093}
            - {name: admin, containerPort: 9644}
            {{- range $name, $port := $httpPorts }}
            - {name: {{ $name }}, containerPort: {{ $port }}}
            {{- end }}
          # This passes during recovery too, so no startup probe is needed.
          livenessProbe:
            httpGet: {path: /healthz, port: admin}
            timeoutSeconds: 5
            failureThreshold: 6
          # An update and the disruption budget wait for readiness, so it must include catching up.
          readinessProbe:
            httpGet: {path: /in-sync, port: admin}
            periodSeconds: 2
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec:
                command:
                  - bash
                  - -c
                  # The image has no HTTP client. A node that does not serve clients has nothing to wait for.
                  - |
                    passes() (
                      exec 3<>/dev/tcp/127.0.0.1/9644 && printf 'GET %s HTTP/1.0\r\n\r\n' "$1" >&3 &&
                        read -r -t 5 _ status _ <&3 && [ "$status" = 200 ]
                    )
                    while ((SECONDS < {{ .Values.safeToStopSeconds }})) && passes /readyz && ! passes /safe-to-stop; do sleep 1; done
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/corelog}
            - {name: config, mountPath: /etc/corelog/config, readOnly: true}
            {{- if .Values.tls.secretName }}
            - {name: tls, mountPath: /etc/corelog/tls, readOnly: true}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ include "corelog.name" . }}}
        {{- with .Values.tls.secretName }}
        - name: tls
          secret: {secretName: {{ . }}}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
