{{- /* Unlike the headless service, this one leads only to pods that are ready. */}}
{{- with include "corelog.httpPorts" . | fromYaml }}
{{- $metadata := include "corelog.metadata" $ | fromYaml }}
apiVersion: v1
kind: Service
metadata: {{ set $metadata "name" (printf "%s-http" $metadata.name) | toJson }}
spec:
  selector:
    {{- include "corelog.selector" $ | nindent 4 }}
  ports:
    {{- range $name, $port := . }}
    - {name: {{ $name }}, port: {{ $port }}}
    {{- end }}
{{- end }}
