{{/* The settings that all nodes share. */}}
{{- define "corelog.properties" -}}
{{- $replicas := int .Values.replicas }}
{{- if lt $replicas 1 }}{{ fail "replicas must be at least 1" }}{{ end }}
{{- if and .Values.sasl.secretName (not .Values.tls.secretName) }}{{ fail "sasl.secretName needs tls.secretName" }}{{ end }}

{{- /* Three seeds, so that adding nodes does not restart the others. */}}
{{- $seeds := list }}
{{- range until (min $replicas 3 | int) }}
  {{- $seeds = append $seeds (printf "%s-%d.%s:9093" (include "corelog.name" $) . (include "corelog.domain" $)) }}
{{- end }}

{{- $settings := dict
  "listeners" "KAFKA://:9092"
  "inter.broker.listener.name" "KAFKA"
  "listener.security.protocol.map" "KAFKA:PLAINTEXT"
  "corelog.peer.listener" "0.0.0.0:9093"
  "corelog.peer.seeds" (join "," $seeds)
  "corelog.balancer.mode" "on"
  "default.replication.factor" (len $seeds)
  "min.insync.replicas" (ternary 2 1 (ge $replicas 3)) }}

{{- if .Values.tls.secretName }}
  {{- $settings = mergeOverwrite $settings (dict
    "listener.security.protocol.map" "KAFKA:SSL"
    "ssl.keystore.type" "PEM"
    "ssl.truststore.type" "PEM"
    "ssl.truststore.location" "/etc/corelog/tls/ca.crt") }}
  {{- if .Values.tls.combinedKey }}
    {{- $_ := set $settings "ssl.keystore.location" (printf "/etc/corelog/tls/%s" .Values.tls.combinedKey) }}
  {{- else }}
    {{- $settings = mergeOverwrite $settings (dict
      "config.providers" "directory"
      "config.providers.directory.class" "org.apache.kafka.common.config.provider.DirectoryConfigProvider"
      "ssl.keystore.key" "${directory:/etc/corelog/tls:tls.key}"
      "ssl.keystore.certificate.chain" "${directory:/etc/corelog/tls:tls.crt}") }}
  {{- end }}
{{- end }}

{{- if .Values.sasl.secretName }}
  {{- $settings = mergeOverwrite $settings (dict
    "listener.security.protocol.map" "KAFKA:SASL_SSL"
    "sasl.enabled.mechanisms" "SCRAM-SHA-512"
    "connections.max.reauth.ms" "3600000"
    "corelog.sasl.initial.user" .Values.sasl.user
    "authorizer.class.name" "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
    "super.users" (printf "User:%s" .Values.sasl.user)) }}
{{- end }}

{{- if .Values.racksFromZones }}
  {{- $_ := set $settings "replica.selector.class" "org.apache.kafka.common.replica.RackAwareReplicaSelector" }}
{{- end }}

{{- /* Helm reads numbers as floats, and would print large ones with an exponent. JSON does not. */}}
{{- range $key, $value := .Values.config }}
  {{- $_ := set $settings $key (ternary (toJson $value) (toString $value) (kindIs "float64" $value)) }}
{{- end }}

{{- range $key, $value := $settings }}
{{ $key }}={{ toString $value | replace "\\" "\\\\" | replace "\n" "\\n" }}
{{- end }}
{{- end }}
