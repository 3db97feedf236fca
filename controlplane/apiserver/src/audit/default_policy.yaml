apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
  # Administration of the store, crashes of components, and reads of the audit log.
  - level: Metadata
    verbs: [backup, operate, rotate, experiment, audit]
    nonResourceURLs: ["/raft/v1/*", "/components/v1/*", "/trierarch/v1/audit"]
  # Access to running containers.
  - level: Metadata
    resources:
      - resources: [pods/exec, pods/attach, pods/portforward, nodes/proxy]
  # The routine work of nodes and masters.
  - level: None
    userGroups: ["system:nodes"]
  - level: None
    users: [kubelet-client]
    userGroups: ["system:masters"]
  # Leader elections, events, and reviews, which store nothing.
  - level: None
    verbs: [update, patch]
    resources:
      - group: coordination.k8s.io
        resources: [leases]
  - level: None
    verbs: [create, update, patch]
    resources:
      - resources: [events]
      - group: events.k8s.io
      - group: authentication.k8s.io
      - group: authorization.k8s.io
  # All access to Secrets, which backups contain too.
  - level: Metadata
    resources:
      - resources: [secrets]
      - group: backup.trierarch.io
        resources: [backups/contents]
  # All other writes, including image pushes and the joining of masters.
  - level: Metadata
    verbs: [create, update, patch, delete, deletecollection, post, put]
