{{/* The name of all objects. A pod's revision label adds 11 characters, and may have 63. */}}
{{- define "corelog.name" -}}
{{- ternary .Release.Name (printf "%s-corelog" .Release.Name) (contains "corelog" .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{/* The DNS name of the headless service, below which each pod has its own. */}}
{{- define "corelog.domain" -}}
{{ include "corelog.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "corelog.selector" -}}
app.kubernetes.io/name: corelog
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "corelog.mirrorSelector" -}}
app.kubernetes.io/name: corelog-mirror
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "corelog.metadata" -}}
name: {{ include "corelog.name" . }}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "corelog.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The ports of the enabled HTTP services, as a YAML map from the name of each. */}}
{{- define "corelog.httpPorts" -}}
{{- if .Values.schemaRegistry.enabled }}
schema-registry: 8081
{{- end }}
{{- if .Values.httpGateway.enabled }}
http-gateway: 8082
{{- end }}
{{- end }}
