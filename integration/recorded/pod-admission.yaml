about: the Pod Security Standards, limit ranges, classes, and what pods are warned of
let: {core: /api/v1/namespaces/guarded}
steps:
  - {do: POST /api/v1/namespaces, body: {metadata: {name: guarded, labels: {pod-security.kubernetes.io/enforce: strict, pod-security.kubernetes.io/warn-version: "1"}}}}
  - {do: POST /api/v1/namespaces, body: {metadata: {name: guarded, labels: {pod-security.kubernetes.io/enforce: baseline, pod-security.kubernetes.io/warn: restricted}}}}
  - {do: "POST ${core}/serviceaccounts", body: {metadata: {name: default}, automountServiceAccountToken: false}}
  - do: POST ${core}/pods
    body: &wild
      metadata: {name: wild}
      spec:
        hostPID: true
        hostIPC: true
        volumes: [{name: h, hostPath: {path: /}}, {name: "n", nfs: {server: s, path: /}}]
        securityContext: {runAsUser: 0, runAsNonRoot: false, sysctls: [{name: net.core.somaxconn, value: "1"}], seLinuxOptions: {type: spc_t}, seccompProfile: {type: Unconfined}}
        initContainers: [{name: a, image: i, securityContext: {privileged: true, runAsUser: 0, appArmorProfile: {type: Unconfined}}}]
        containers:
          - name: b
            image: i
            ports: [{containerPort: 1, hostPort: 1}, {containerPort: 2, hostPort: 2}]
            livenessProbe: {tcpSocket: {host: h, port: 1}}
            securityContext: {privileged: true, capabilities: {add: [SYS_ADMIN, CHOWN]}}
  - {do: "POST ${core}/podtemplates", body: {metadata: {name: wild}, template: *wild}}
  - {do: "POST ${core}/pods", body: &plain {metadata: {name: plain}, spec: {containers: &one [{name: c, image: i}]}}}
  - do: PATCH ${core}/pods/plain/ephemeralcontainers
    type: &merge application/merge-patch+json
    body: {spec: {ephemeralContainers: [{name: e, image: i, securityContext: {privileged: true}}]}}
  - {do: "PATCH ${core}", type: *merge, body: {metadata: {labels: {pod-security.kubernetes.io/enforce: restricted, pod-security.kubernetes.io/enforce-version: v1.20}}}}
  - {do: "POST ${core}/pods", until: v1.20, body: *plain}
  - {do: "PATCH ${core}/pods/plain", type: *merge, body: {metadata: {labels: {still: possible}}}}
  - do: POST ${core}/pods
    body:
      metadata: {name: tame, annotations: {scheduler.alpha.kubernetes.io/critical-pod: ""}}
      spec:
        nodeSelector: {beta.kubernetes.io/os: linux}
        securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
        containers:
          - name: c
            image: i
            env: [{name: A}, {name: A}]
            ports: [{containerPort: 1}, {containerPort: 1}]
            resources: {requests: {memory: 512m}}
            securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
  - {do: "PATCH ${core}", type: *merge, body: {metadata: {labels: null}}}
  - do: POST ${core}/limitranges
    body:
      metadata: {name: a}
      spec:
        limits:
          - {type: Container, min: {cpu: 100m}, max: {cpu: "1"}, default: {memory: 1Gi}, maxLimitRequestRatio: {cpu: "2"}}
          - {type: Pod, max: {memory: 2Gi}}
          - {type: PersistentVolumeClaim, max: {storage: 1Gi}}
  - {do: "POST ${core}/pods?dryRun=All", until: LimitRanger, body: {metadata: {name: a}, spec: {containers: *one}}}
  - {do: "POST ${core}/pods", body: {metadata: {name: a}, spec: {containers: [{name: c, image: i, resources: {requests: {cpu: 50m}, limits: {cpu: "2", memory: 3Gi}}}]}}}
  - {do: "POST ${core}/persistentvolumeclaims", body: {metadata: {name: a}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Gi}}}}}
  - {do: POST /apis/scheduling.k8s.io/v1/priorityclasses, body: {metadata: {name: urgent}, value: 2000000000}}
  - {do: POST /apis/scheduling.k8s.io/v1/priorityclasses, body: {metadata: {name: urgent}, value: 7, preemptionPolicy: Never}}
  - {do: "POST ${core}/pods", until: RuntimeClass, body: &classy {metadata: {name: a}, spec: {priorityClassName: urgent, runtimeClassName: boxed, containers: *one}}}
  - do: POST /apis/node.k8s.io/v1/runtimeclasses
    body: {metadata: {name: boxed}, handler: box, overhead: {podFixed: {cpu: 10m}}, scheduling: {nodeSelector: {a: b}, tolerations: [{key: box, operator: Exists}]}}
  - {do: "POST ${core}/pods", body: *classy}
