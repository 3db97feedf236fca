apiVersion: v1
kind: Namespace
metadata: {name: traefik-system}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: traefik, namespace: traefik-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: traefik}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: traefik}
subjects: [{kind: ServiceAccount, name: traefik, namespace: traefik-system}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: traefik}
rules:
- {apiGroups: [""], resources: [namespaces, services, secrets, configmaps], verbs: [get, list, watch]}
- {apiGroups: [discovery.k8s.io, gateway.networking.k8s.io], resources: ["*"], verbs: [get, list, watch]}
- {apiGroups: [gateway.networking.k8s.io], resources: ["*/status"], verbs: [update]}
---
apiVersion: v1
kind: Service
metadata: {name: traefik, namespace: traefik-system}
spec:
  type: NodePort
  selector: {app.kubernetes.io/name: traefik}
  ports: [{port: 8000, nodePort: 30080}]
---
apiVersion: v1
kind: Pod
metadata:
  name: traefik
  namespace: traefik-system
  labels: {app.kubernetes.io/name: traefik}
spec:
  serviceAccountName: traefik
  containers:
  - name: traefik
    image: traefik:test
    command:
    - /traefik
    - --entryPoints.web.address=:8000
    - --providers.kubernetesGateway
    - --global.checkNewVersion=false
    - --ping
    readinessProbe: {httpGet: {path: /ping, port: 8080}, periodSeconds: 2, timeoutSeconds: 5}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: traefik}
spec: {controllerName: traefik.io/gateway-controller}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: web, namespace: traefik-system}
spec:
  gatewayClassName: traefik
  listeners: [{name: web, protocol: HTTP, port: 8000}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: site, namespace: traefik-system}
spec:
  parentRefs: [{name: web}]
  hostnames: [site.test]
  rules:
  - matches: [{path: {value: /who}}]
    filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: /hostname}}}]
    backendRefs: [{name: site, namespace: site, port: 80}]
---
apiVersion: v1
kind: Namespace
metadata: {name: site}
---
apiVersion: v1
kind: Service
metadata: {name: site, namespace: site}
spec:
  selector: {app: site}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: site, namespace: site}
spec:
  selector:
    matchLabels: {app: site}
  template:
    metadata:
      labels: {app: site}
    spec:
      hostname: first-version
      terminationGracePeriodSeconds: 1
      containers:
      - {name: site, image: "busybox:test", command: [/busybox, httpd, -f, -p, "8080", -h, /etc]}
