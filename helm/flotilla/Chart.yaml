apiVersion: v2
name: flotilla
description: A clustered MQTT broker whose acknowledgements are true
type: application
# Version of the chart.
version: 0.8.0
# Version of the broker, and default tag of its image.
appVersion: "0.8.0"
# The preStop hook uses `sleep`, which Kubernetes supports since 1.30. The image has no shell to run one instead.
kubeVersion: ">=1.30.0-0"
keywords: [mqtt, broker, iot, messaging]
annotations:
  licenses: Apache-2.0
