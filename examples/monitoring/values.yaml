# Chart values for kube-prometheus-stack, installed under the name `prometheus`.
monitoring:
  labels: {release: prometheus}
  podMonitor: {enabled: true}
  rules: {enabled: true}
  dashboard: {enabled: true}
