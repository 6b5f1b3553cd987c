# A topic, a consumer group and a user for the cluster `orders`, such as that of auth.yaml.
apiVersion: mainstay.dev/v1alpha1
kind: Topic
metadata: {name: payments}
spec: {cluster: orders, queues: 4, retention: {time: 7d}}
---
apiVersion: mainstay.dev/v1alpha1
kind: ConsumerGroup
metadata: {name: billing}
spec: {cluster: orders, maxAttempts: 5, retryDelays: [1s, 10s, 1m]}
---
apiVersion: mainstay.dev/v1alpha1
kind: User
metadata: {name: shop}
spec:
  cluster: orders
  grants: ["publish,subscribe:topic:payments", "subscribe:group:billing"]
  quota: {bytesIn: 20Mi}
