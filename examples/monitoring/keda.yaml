# KEDA runs one pod of the Deployment `billing` for every 500 messages that its consumer group has not finished.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata: {name: billing}
spec:
  scaleTargetRef: {name: billing}
  # A consumer group has no lag in a topic before its first receive, so one consumer always runs.
  minReplicaCount: 1
  maxReplicaCount: 16
  triggers:
    - type: prometheus
      metadata:
        serverAddress: http://prometheus-operated.monitoring.svc:9090
        threshold: "500"
        # During a failover no broker reports lag. KEDA must keep the number of pods then, and not take it for zero.
        ignoreNullValues: "false"
        query: >-
          sum({__name__=~"mainstay_consumer_(lag|in_flight)_messages",
          namespace="default", broker_cluster="orders", consumer_group="billing"})
