# The metrics under the names that dashboards for Apache RocketMQ use. Units are RocketMQ's: latencies are milliseconds.
groups:
  # The names of RocketMQ 5. Counters stay apart by broker, because a sum would hide that one of them restarts.
  - name: mainstay-as-rocketmq-5
    rules:
      - record: rocketmq_messages_in_total
        expr: >-
          sum by (namespace, cluster, topic, node_id)
          (label_replace(label_replace(mainstay_messages_in_total, "cluster", "$1", "broker_cluster", "(.*)"), "node_id", "$1", "pod", "(.*)"))
      - record: rocketmq_throughput_in_total
        expr: >-
          sum by (namespace, cluster, topic, node_id)
          (label_replace(label_replace(mainstay_messages_in_bytes_total, "cluster", "$1", "broker_cluster", "(.*)"), "node_id", "$1", "pod", "(.*)"))
      - record: rocketmq_messages_out_total
        expr: >-
          sum by (namespace, cluster, topic, consumer_group, node_id)
          (label_replace(label_replace(mainstay_messages_out_total, "cluster", "$1", "broker_cluster", "(.*)"), "node_id", "$1", "pod", "(.*)"))
      - record: rocketmq_throughput_out_total
        expr: >-
          sum by (namespace, cluster, topic, consumer_group, node_id)
          (label_replace(label_replace(mainstay_messages_out_bytes_total, "cluster", "$1", "broker_cluster", "(.*)"), "node_id", "$1", "pod", "(.*)"))
      - record: rocketmq_send_to_dlq_messages_total
        expr: >-
          sum by (namespace, cluster, topic, consumer_group, node_id)
          (label_replace(label_replace(mainstay_consumer_dead_letters_total, "cluster", "$1", "broker_cluster", "(.*)"), "node_id", "$1", "pod", "(.*)"))
      - record: rocketmq_consumer_ready_messages
        expr: >-
          sum by (namespace, cluster, topic, consumer_group)
          (label_replace(mainstay_consumer_lag_messages, "cluster", "$1", "broker_cluster", "(.*)"))
      - record: rocketmq_consumer_inflight_messages
        expr: >-
          sum by (namespace, cluster, topic, consumer_group)
          (label_replace(mainstay_consumer_in_flight_messages, "cluster", "$1", "broker_cluster", "(.*)"))
      - record: rocketmq_consumer_queueing_latency
        expr: >-
          max by (namespace, cluster, topic, consumer_group)
          (label_replace(1000 * mainstay_consumer_lag_seconds, "cluster", "$1", "broker_cluster", "(.*)"))
  # The names of rocketmq-exporter.
  - name: mainstay-as-rocketmq-exporter
    rules:
      - record: rocketmq_producer_tps
        expr: >-
          sum by (namespace, cluster, topic)
          (label_replace(rate(mainstay_messages_in_total[2m]), "cluster", "$1", "broker_cluster", "(.*)"))
      - record: rocketmq_producer_message_size
        expr: >-
          sum by (namespace, cluster, topic)
          (label_replace(rate(mainstay_messages_in_bytes_total[2m]), "cluster", "$1", "broker_cluster", "(.*)"))
      - record: rocketmq_consumer_tps
        expr: >-
          sum by (namespace, cluster, topic, group)
          (label_replace(label_replace(rate(mainstay_messages_out_total[2m]), "cluster", "$1", "broker_cluster", "(.*)"), "group", "$1", "consumer_group", "(.*)"))
      - record: rocketmq_consumer_message_size
        expr: >-
          sum by (namespace, cluster, topic, group)
          (label_replace(label_replace(rate(mainstay_messages_out_bytes_total[2m]), "cluster", "$1", "broker_cluster", "(.*)"), "group", "$1", "consumer_group", "(.*)"))
      - record: rocketmq_group_diff
        expr: >-
          sum by (namespace, cluster, topic, group)
          (label_replace(label_replace(mainstay_consumer_lag_messages + mainstay_consumer_in_flight_messages, "cluster", "$1", "broker_cluster", "(.*)"), "group", "$1", "consumer_group", "(.*)"))
      - record: rocketmq_group_get_latency_by_storetime
        expr: >-
          max by (namespace, cluster, topic, group)
          (label_replace(label_replace(1000 * mainstay_consumer_lag_seconds, "cluster", "$1", "broker_cluster", "(.*)"), "group", "$1", "consumer_group", "(.*)"))
