apiVersion: v2
name: corelog
description: A Kafka-compatible message broker
type: application
version: 0.5.0
appVersion: 0.5.0
# For the label with a pod's ordinal.
kubeVersion: ">=1.28.0-0"
