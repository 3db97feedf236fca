# The objects that descriptions.rs creates in the namespace `shown`. None of them starts a pod.
apiVersion: v1
kind: Namespace
metadata: {name: shown}
---
apiVersion: batch/v1
kind: Job
metadata: {name: shown}
spec:
  suspend: true
  completionMode: Indexed
  completions: 3
  activeDeadlineSeconds: 600
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: shop:1
        resources: {limits: {memory: 64Mi}}
        env: [{name: HEAP, valueFrom: {resourceFieldRef: {resource: limits.memory, divisor: 1Mi}}}]
      volumes:
      - {name: share, nfs: {server: files.invalid, path: /data}}
      - {name: disk, iscsi: {targetPortal: disk.invalid, iqn: "iqn.2026-01.invalid.disk:a", lun: 1}}
      - name: scratch
        ephemeral:
          volumeClaimTemplate:
            metadata: {labels: {a: b}}
            spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: shown}
spec:
  suspend: true
  schedule: "@daily"
  startingDeadlineSeconds: 30
  jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: main, image: "shop:1"}]}}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: shown}
spec:
  replicas: 0
  selector: {matchLabels: {app: db}}
  template: {metadata: {labels: {app: db}}, spec: {containers: [{name: main, image: "db:1"}]}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: shown}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: shown}
  maxReplicas: 4
  behavior: {scaleDown: {stabilizationWindowSeconds: 60}}
  metrics:
  - {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 70}}}
  - {type: Pods, pods: {metric: {name: orders}, target: {type: AverageValue, averageValue: "5"}}}
  - {type: External, external: {metric: {name: queue}, target: {type: Value, value: 1k}}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: shown}
spec:
  maxUnavailable: 50%
  selector: {matchLabels: {tier: db}, matchExpressions: [{key: app, operator: In, values: [b, a]}]}
---
apiVersion: v1
kind: Service
metadata: {name: shown}
spec: {ports: [{name: http, port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: shown}
spec: {controller: shop.invalid/proxy, parameters: {apiGroup: shop.invalid, kind: Settings, name: a}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shown}
spec:
  ingressClassName: shown
  tls: [{hosts: [shop.invalid], secretName: key}]
  rules:
  - host: shop.invalid
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: shown, port: {name: http}}}}
      - {path: /old, pathType: Exact, backend: {service: {name: absent, port: {number: 80}}}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: shown}
spec:
  podSelector: {}
  policyTypes: [Ingress, Egress]
  ingress:
  - ports: [{port: 80}]
    from: [{namespaceSelector: {}, podSelector: {matchLabels: {a: b}}}, {ipBlock: {cidr: 192.0.2.0/24}}]
  - {}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: shown}
provisioner: disk.invalid
parameters: {a: b, c: d}
mountOptions: [noatime]
allowedTopologies: [{matchLabelExpressions: [{key: zone, values: [a, b]}]}]
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata: {name: shown}
driverName: disk.invalid
parameters: {speed: high}
---
apiVersion: storage.k8s.io/v1
kind: CSINode
metadata: {name: shown}
spec: {drivers: [{name: disk.invalid, nodeID: a, allocatable: {count: 8}, topologyKeys: [zone]}]}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: shown}
spec:
  storageClassName: shown
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteMany, ReadWriteOnce]
  csi: {driver: disk.invalid, volumeHandle: a, volumeAttributes: {a: b, c: d}}
  nodeAffinity:
    required:
      nodeSelectorTerms: [{matchExpressions: [{key: zone, operator: In, values: [a, b]}, {key: ssd, operator: Exists}]}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: shown}
spec: {storageClassName: shown, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: shown}
spec: {hard: {pods: "5", requests.memory: 1Gi}}
---
apiVersion: v1
kind: LimitRange
metadata: {name: shown}
# The real kubectl prints the resources of one entry in random order.
spec: {limits: [{type: Container, max: {cpu: "2"}}, {type: Pod, min: {memory: 1Mi}}]}
---
apiVersion: certificates.k8s.io/v1
kind: CertificateSigningRequest
metadata: {name: shown}
spec: {signerName: shop.invalid/web, usages: [server auth], expirationSeconds: 7200, request: "SIGNING_REQUEST"}
---
apiVersion: v1
kind: Event
metadata: {name: later}
involvedObject: {apiVersion: apps/v1, kind: Deployment, name: absent, namespace: shown}
type: Warning
reason: Stalled
message: no progress
count: 3
firstTimestamp: "2020-01-01T00:00:00Z"
lastTimestamp: "2021-01-01T00:00:00Z"
---
apiVersion: v1
kind: Event
metadata: {name: timeless}
involvedObject: {apiVersion: apps/v1, kind: Deployment, name: absent, namespace: shown}
type: Normal
reason: Started
message: " with spaces "
