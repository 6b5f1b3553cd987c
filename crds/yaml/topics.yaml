# Generated from the crate mainstay-crds; do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: topics.mainstay.dev
spec:
  group: mainstay.dev
  names:
    categories:
    - mainstay
    kind: Topic
    plural: topics
    singular: topic
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.cluster
      name: Cluster
      type: string
    - jsonPath: .status.inForce.type
      name: Type
      type: string
    - jsonPath: .status.inForce.queues
      name: Queues
      type: integer
    - jsonPath: .status.inForce.retiredQueues
      name: Retired
      priority: 1
      type: integer
    - jsonPath: .status.inForce.permission
      name: Permission
      type: string
    - jsonPath: .status.inForce.retentionTime
      name: Retention
      priority: 1
      type: string
    - jsonPath: .status.conditions[0].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[0].reason
      name: Reason
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A topic of a broker cluster.
        properties:
          spec:
            description: A topic of a broker cluster.
            properties:
              cluster:
                description: The `BrokerCluster`, in the same namespace.
                maxLength: 40
                minLength: 1
                type: string
              deletionPolicy:
                default: Retain
                description: With Delete, deleting this object deletes the topic and all its messages.
                enum:
                - Retain
                - Delete
                type: string
              name:
                description: The name for clients, if it is not that of this object.
                maxLength: 127
                minLength: 1
                type: string
              permission:
                default: ReadWrite
                description: ReadWrite, ReadOnly or WriteOnly.
                enum:
                - ReadWrite
                - ReadOnly
                - WriteOnly
                type: string
              queues:
                default: 8
                description: >-
                  Queues in all broker groups together. With fewer than before, the last ones are
                  read until they are consumed.
                format: int32
                maximum: 1024.0
                minimum: 1.0
                type: integer
              quota:
                description: Limits for all clients of the topic together.
                properties:
                  bytesIn:
                    description: "Sent bytes a second, such as 20Mi. Absent: no limit."
                    pattern: ^[1-9][0-9]{0,6}(Ki|Mi|Gi|Ti)$
                    type: string
                  bytesOut:
                    description: "Received bytes a second, such as 20Mi. Absent: no limit."
                    pattern: ^[1-9][0-9]{0,6}(Ki|Mi|Gi|Ti)$
                    type: string
                  messagesIn:
                    description: "Sent messages a second. Absent: no limit."
                    format: int32
                    minimum: 1.0
                    type: integer
                  messagesOut:
                    description: "Received messages a second. Absent: no limit."
                    format: int32
                    minimum: 1.0
                    type: integer
                type: object
              retention:
                description: "How long its messages are kept. Absent: as `storage.retention` of the cluster says."
                properties:
                  size:
                    description: |-
                      Size of the bodies in each broker group, such as 10Gi. Beyond it, the oldest messages are deleted if every
                      consumer group has consumed them. Absent: no limit.
                    pattern: ^[1-9][0-9]{0,6}(Ki|Mi|Gi|Ti)$
                    type: string
                  time:
                    description: |-
                      Messages older than this, such as 7d, are deleted, consumed or not. `Forever` keeps them. Absent: the time of the
                      cluster.
                    maxLength: 20
                    pattern: ^Forever$|^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h|d))+$
                    type: string
                type: object
              type:
                default: Normal
                description: >-
                  The messages that it takes. Classic clients need Mixed. It can only change to
                  Mixed, and not from Priority.
                enum:
                - Normal
                - Fifo
                - Delay
                - Transaction
                - Priority
                - Mixed
                type: string
            required:
            - cluster
            type: object
            x-kubernetes-validations:
            - message: "cluster and name cannot change: create another object"
              rule: >-
                self.cluster == oldSelf.cluster && has(self.name) == has(oldSelf.name) &&
                (!has(self.name) || self.name == oldSelf.name)
          status:
            default:
              observedGeneration: -1
            description: Whether the brokers have what the spec declares. The operator writes it.
            nullable: true
            properties:
              clusterUid:
                description: The uid of the `BrokerCluster` whose brokers were last compared with the spec.
                nullable: true
                type: string
              conditions:
                default: []
                description: Ready, and Reconciling or Stalled while that is not True.
                items:
                  description: >-
                    Condition contains details for one aspect of the current state of this API
                    Resource.
                  properties:
                    lastTransitionTime:
                      description: >-
                        lastTransitionTime is the last time the condition transitioned from one status
                        to another. This should be when the underlying condition changed.  If that is not
                        known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: >-
                        message is a human readable message indicating details about the transition.
                        This may be an empty string.
                      type: string
                    observedGeneration:
                      description: >-
                        observedGeneration represents the .metadata.generation that the condition was
                        set based upon. For instance, if .metadata.generation is currently 12, but the
                        .status.conditions[x].observedGeneration is 9, the condition is out of date with
                        respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: >-
                        reason contains a programmatic identifier indicating the reason for the
                        condition's last transition. Producers of specific condition types may define expected
                        values and meanings for this field, and whether the values are considered a
                        guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
              inForce:
                description: "Of a topic or a consumer group: its main settings in the brokers, when they were last asked."
                properties:
                  maxAttempts:
                    description: Of a consumer group.
                    format: int64
                    type: integer
                  order:
                    description: Of a consumer group.
                    enum:
                    - Concurrent
                    - Fifo
                    type: string
                  paused:
                    description: Of a consumer group.
                    type: boolean
                  permission:
                    description: Of a topic.
                    enum:
                    - ReadWrite
                    - ReadOnly
                    - WriteOnly
                    type: string
                  queues:
                    description: "Of a topic: the queues that take new messages."
                    format: int32
                    type: integer
                  retentionTime:
                    description: Of a topic that has its own.
                    type: string
                  retiredQueues:
                    description: "Of a topic: further queues, which are read until they are consumed."
                    format: int32
                    type: integer
                  type:
                    description: Of a topic.
                    enum:
                    - Normal
                    - Fifo
                    - Delay
                    - Transaction
                    - Priority
                    - Mixed
                    type: string
                type: object
              observedGeneration:
                default: -1
                description: Generation of the spec that this status describes.
                format: int64
                nullable: true
                type: integer
              pausedBySpec:
                description: "Of a consumer group: the spec has paused it, so it is resumed when `spec.paused` is removed."
                type: boolean
              revision:
                description: >-
                  Changes when somebody changes the brokers' version, or a user's Secret. Absent
                  while the spec is not in force.
                nullable: true
                type: string
              secretName:
                description: "Of a user: the Secret with its credentials."
                nullable: true
                type: string
            type: object
        required:
        - spec
        title: Topic
        type: object
        x-kubernetes-validations:
        - message: "spec.type can only become wider: it can change to Mixed, except from Priority"
          rule: >-
            self.spec.type == oldSelf.spec.type || (self.spec.type == 'Mixed' &&
            oldSelf.spec.type != 'Priority') || (has(oldSelf.status) && has(oldSelf.status.inForce) &&
            has(oldSelf.status.inForce.type) && self.spec.type == oldSelf.status.inForce.type)
    served: true
    storage: true
    subresources:
      status: {}
