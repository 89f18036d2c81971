# The custom resource. Apply it once in each cluster: docs/automate/kubernetes.md.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: redoubtworkloads.redoubt.io
spec:
  group: redoubt.io
  scope: Namespaced
  names:
    kind: RedoubtWorkload
    plural: redoubtworkloads
    singular: redoubtworkload
    shortNames: [rdw]
  versions:
    - name: v1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - {name: Type, type: string, jsonPath: .status.type}
        - {name: Containers, type: integer, jsonPath: .spec.workload.containers}
        - {name: Ready, type: integer, jsonPath: .status.ready}
        - {name: Phase, type: string, jsonPath: .status.phase}
        - {name: Route, type: string, jsonPath: .spec.route}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
        - {name: Problem, type: string, jsonPath: .status.problem, priority: 1}
      schema:
        openAPIV3Schema:
          description: This cluster's part of an instance. redoubt-operator writes it from its declaration.
          type: object
          x-kubernetes-validations:
            - rule: "!has(self.spec) || self.spec.workload.name == self.metadata.name"
              message: the workload must have the resource's name
            - rule: has(self.spec) || !has(oldSelf.spec)
              message: the spec can't be removed
          properties:
            spec:
              description: A resource without a spec is a placeholder, and runs nothing.
              type: object
              required: [site, token, workload]
              properties:
                site:
                  description: The cluster's name in the declaration.
                  type: string
                  maxLength: 40
                  pattern: &name "^[a-z]([a-z0-9-]*[a-z0-9])?$"
                token:
                  description: The lease epoch and task of the last action. Earlier ones are refused.
                  type: object
                  required: [epoch, task]
                  properties:
                    epoch: {type: integer, format: int64, minimum: 0}
                    task: {type: integer, format: int64, minimum: 0}
                route:
                  description: The container of a plain instance's master, which may be in another cluster.
                  type: string
                workload:
                  type: object
                  required: [name, containers]
                  x-kubernetes-validations:
                    - rule: has(self.cell) != has(self.plain)
                      message: set either cell or plain
                    - rule: has(self.cell) == has(oldSelf.cell)
                      message: a workload's kind can't change
                  properties:
                    name: {type: string, maxLength: 40, pattern: *name}
                    containers:
                      description: The number of Pods, without the read replicas. A lower number deletes the last Pods with their volumes.
                      type: integer
                      minimum: 0
                      maximum: 1000
                    plain: &server
                      description: A Redis or Valkey server.
                      type: object
                      required: [port, endpoints]
                      properties:
                        port: {type: integer, minimum: 1, maximum: 65535}
                        config:
                          description: >-
                            Further lines of redis.conf. For older operators, the lines `redoubt-KEY VALUE` repeat the keys from version to readPort.
                            If a key and its line differ, the key counts.
                          type: array
                          items: {type: string}
                        version:
                          description: The server's product and version, such as `redis 7.4.1`.
                          type: string
                          pattern: "^(redis|valkey) [0-9]+[.][0-9]+[.][0-9]+$"
                        restart:
                          description: Any text. A change of the text makes the Pods outdated.
                          type: string
                          minLength: 1
                          maxLength: 100
                        secondSecret:
                          description: The Secret with a second password, which the server accepts too.
                          type: string
                          maxLength: 40
                          pattern: *name
                        tlsSecret:
                          description: The Secret with the proxy's certificate for clients. With it, clients must use TLS.
                          type: string
                          maxLength: 40
                          pattern: *name
                        tlsClientCertificates:
                          description: Whether clients need a certificate from the CA in tlsSecret.
                          type: boolean
                        sentinelPort:
                          description: The port for Sentinel clients.
                          type: integer
                          minimum: 1
                          maximum: 65535
                        shard:
                          description: Whether the cells serve one shard of a dataset. Each shard has its own resource.
                          type: boolean
                        readReplicas:
                          description: The number of further Pods, whose cells serve current reads and never take over.
                          type: integer
                          minimum: 0
                          maximum: 1000
                        readPort:
                          description: The Pod's port on which a read replica serves reads. The default is port + 5. A shard has none.
                          type: integer
                          minimum: 1
                          maximum: 65535
                        secret:
                          description: The Secret whose key `password` holds the password.
                          type: string
                          maxLength: 40
                          pattern: *name
                        endpoints:
                          description: The journal nodes.
                          type: array
                          items: {type: string}
                        addresses:
                          description: The instance's virtual IPs. Only hosts use them.
                          type: array
                          items:
                            type: object
                            required: [ip, prefix]
                            properties:
                              ip:
                                type: string
                                anyOf: [{format: ipv4}, {format: ipv6}]
                              prefix: {type: integer, minimum: 0, maximum: 128}
                    cell:
                      description: A server with its proxy and its replay.
                      type: object
                      required: [server]
                      x-kubernetes-validations:
                        - rule: self.server.port <= 65531
                          message: a cell takes five ports in a row
                      properties:
                        server: *server
                        proxy: &flags
                          description: Further flags, without the leading dashes.
                          type: object
                          additionalProperties: {type: string}
                        replay: *flags
                        archive:
                          description: Where the replay archives the journal. It counts before the replay's flag of the same name.
                          type: string
                        archiveKeep:
                          description: How long the archive keeps its history. It counts before the replay's flag archive-keep.
                          type: string
            status:
              type: object
              properties:
                observedGeneration: {type: integer, format: int64}
                type: {type: string, enum: [cell, plain]}
                phase: {type: string, enum: [Pending, Ready, Outdated, Removing, Failed]}
                ready:
                  description: The number of Pods that are ready, without the read replicas.
                  type: integer
                readyReadReplicas:
                  description: The number of read replicas that are ready.
                  type: integer
                declared:
                  description: The instance's keys on which only the operator acts, as they are in effect. Change them in the declaration.
                  type: object
                  properties:
                    rule:
                      type: object
                      properties:
                        master: {description: The cluster in which the master belongs., type: string}
                        containers:
                          description: The number of containers in each cluster.
                          type: object
                          additionalProperties: {type: integer}
                        readReplicas:
                          description: The number of read replicas in each cluster that has any.
                          type: object
                          additionalProperties: {type: integer}
                    mirror: {type: boolean}
                    allowNoPassword: {type: boolean}
                    allowReadablePasswords: {type: boolean}
                    pause: {type: boolean}
                    delete: {type: boolean}
                    upgradeFrom: {type: string}
                    diskQuota: {type: string}
                    rateQuota: {type: string}
                    restore:
                      type: object
                      properties:
                        base: {type: string}
                        journal: {type: string}
                        archive: {type: string}
                        cluster: {type: string}
                        time: {type: string}
                        txid: {type: integer, format: int64}
                problem:
                  description: Why the phase is Failed.
                  type: string
                containers:
                  type: array
                  items:
                    type: object
                    properties:
                      name: {type: string}
                      incarnation: {type: string}
                      address: {type: string}
                      state: {type: string}
                      outdated: {type: boolean}
