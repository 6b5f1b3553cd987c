# Generated from the crate mainstay-crds; do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: users.mainstay.dev
spec:
  group: mainstay.dev
  names:
    categories:
    - mainstay
    kind: User
    plural: users
    singular: user
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.cluster
      name: Cluster
      type: string
    - jsonPath: .status.secretName
      name: Secret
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
        description: A user of a broker cluster's client ports.
        properties:
          spec:
            description: A user of a broker cluster's client ports.
            properties:
              admin:
                default: false
                description: The user may do everything, and has no grants.
                type: boolean
              cluster:
                description: The `BrokerCluster`, in the same namespace.
                maxLength: 40
                minLength: 1
                type: string
              deletionPolicy:
                default: Delete
                description: With Retain, the user keeps its access when this object is deleted.
                enum:
                - Retain
                - Delete
                type: string
              grants:
                description: Rights, such as `publish,subscribe:topic:orders-*` or `subscribe:group:billing`.
                items:
                  type: string
                type: array
              name:
                description: The access key, if it is not the name of this object.
                maxLength: 64
                minLength: 1
                type: string
              quota:
                description: Limits for all clients of the user together.
                properties:
                  bytesIn:
                    description: "Sent bytes a second, such as 20Mi. Absent: no limit."
                    pattern: ^[1-9][0-9]{0,6}(Ki|Mi|Gi|Ti)$
                    type: string
                  bytesOut:
                    description: "Received bytes a second, such as 20Mi. Absent: no limit."
                    pattern: ^[1-9][0-9]{0,6}(Ki|Mi|Gi|Ti)$
                    type: string
                  connections:
                    description: "Open connections to each broker. Absent: no limit."
                    format: int32
                    minimum: 1.0
                    type: integer
                  groups:
                    description: "Existing consumer groups that the user has created. Absent: no limit."
                    format: int32
                    minimum: 1.0
                    type: integer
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
                  topics:
                    description: "Existing topics that the user has created. Absent: no limit."
                    format: int32
                    minimum: 1.0
                    type: integer
                type: object
              secretName:
                description: |-
                  A Secret whose `password` is the secret key. Absent: the operator generates one with this object's name and
                  `-credentials`.
                maxLength: 253
                minLength: 1
                pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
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
        title: User
        type: object
    served: true
    storage: true
    subresources:
      status: {}
