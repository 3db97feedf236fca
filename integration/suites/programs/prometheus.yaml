apiVersion: v1
kind: Namespace
metadata: {name: prometheus-system}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: prometheus, namespace: prometheus-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: prometheus}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: prometheus}
subjects: [{kind: ServiceAccount, name: prometheus, namespace: prometheus-system}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: prometheus}
rules:
- {apiGroups: [""], resources: [nodes, services, endpoints, pods], verbs: [list, watch]}
- {apiGroups: [""], resources: [nodes/metrics], verbs: [get]}
- {nonResourceURLs: [/metrics], verbs: [get]}
---
apiVersion: v1
kind: Service
metadata: {name: prometheus, namespace: prometheus-system}
spec:
  type: NodePort
  selector: {app.kubernetes.io/name: prometheus}
  ports: [{port: 9090, nodePort: 30090}]
---
apiVersion: v1
kind: Pod
metadata:
  name: prometheus
  namespace: prometheus-system
  labels: {app.kubernetes.io/name: prometheus}
spec:
  serviceAccountName: prometheus
  containers:
  - name: prometheus
    image: prometheus:test
    command: [/prometheus, --config.file=/config/prometheus.yaml, --storage.tsdb.path=/data]
    resources: {requests: {cpu: 100m}, limits: {cpu: "1"}}
    readinessProbe: {httpGet: {path: /-/ready, port: 9090}, periodSeconds: 2, timeoutSeconds: 5}
    volumeMounts: [{name: config, mountPath: /config}, {name: rules, mountPath: /rules}, {name: data, mountPath: /data}]
  securityContext: {fsGroup: 65532}
  volumes:
  - {name: config, configMap: {name: config}}
  - {name: rules, configMap: {name: rules}}
  - {name: data, persistentVolumeClaim: {claimName: data}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: prometheus-system}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: config, namespace: prometheus-system}
data:
  # The jobs and their labels are those of kube-prometheus.
  prometheus.yaml: |
    global: {scrape_interval: 5s, evaluation_interval: 5s}
    rule_files: [/rules/alerts.yaml]
    scrape_configs:
    - job_name: apiserver
      scheme: https
      authorization: &token {credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token}
      tls_config: {ca_file: &ca /var/run/secrets/kubernetes.io/serviceaccount/ca.crt, server_name: kubernetes}
      kubernetes_sd_configs: [{role: endpoints}]
      relabel_configs:
      - action: keep
        source_labels: [__meta_kubernetes_service_label_component, __meta_kubernetes_endpoint_port_name]
        regex: apiserver;https
    - job_name: kubelet
      <<: &agent
        scheme: https
        authorization: *token
        tls_config: {ca_file: *ca}
        kubernetes_sd_configs: [{role: node}]
        relabel_configs:
        - {target_label: job, replacement: kubelet}
        - {target_label: metrics_path, source_labels: [__metrics_path__]}
    - {<<: *agent, job_name: cadvisor, metrics_path: /metrics/cadvisor}
    - {<<: *agent, job_name: probes, metrics_path: /metrics/probes}
