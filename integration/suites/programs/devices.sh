# Kubernetes' sample device plug-in, installed with its own DaemonSet. It offers two devices. For each it returns a
# mount of the file /tmp/Dev-N, and a CDI device with a variable and a device node.

fetch_devices() {
  need go
  local version=37.2 source
  mkdir module
  source=$(go -C module mod download -json "k8s.io/kubernetes@v1.$version" | jq -er .Dir)
  # Kubernetes' go.mod points at directories that its module does not contain.
  { printf 'module sample\ngo 1.26.0\nrequire k8s.io/kubernetes v1.%s\n' $version
    sed -n "s#^\t\(k8s.io/[^ ]*\) => ./staging.*#replace \1 => \1 v0.$version#p" "$source/go.mod"; } >module/go.mod
  cp "$here/pod-resources.go" module/
  CGO_ENABLED=0 go -C module build -mod=mod -ldflags '-s -w' -o "$PWD/images/devices/root/" \
    k8s.io/kubernetes/test/images/sample-device-plugin .
  install -m 644 "$source/test/e2e/testing-manifests/sample-device-plugin/sample-device-plugin.yaml" plugin.yaml
}

# device_pod NAME
device_pod() {
  kubectl run "$1" --image busybox:test --override-type strategic --overrides '{"spec": {
    "nodeSelector": {"kubernetes.io/hostname": "n1"}, "terminationGracePeriodSeconds": 0,
    "containers": [{"name": "'"$1"'", "resources": {"limits": {"example.com/resource": 1}}}]}}' \
    --command -- /busybox sh -c 'test -b /tmp/$CDI_DEVICE && echo $CDI_DEVICE /tmp/Dev-*; /busybox sleep 999' >/dev/null
}

test_devices() {
  local offered=(kubectl get node n1 -o 'jsonpath={.status.allocatable.example\.com/resource}') agent
  local resources=(images/devices/root/sample data/nodes/n1/kubelet/pod-resources/kubelet.sock)
  mkdir images/devices/root/tmp
  printf 'FROM scratch\nCOPY root/ /\nENTRYPOINT ["/sample-device-plugin"]\n' >images/devices/Containerfile
  "$program" image build -t "$(sed -n 's/.*- image: //p' plugin.yaml)" images/devices >>build.log 2>&1
  # The nodes create the missing sources of the plug-in's mounts.
  trap 'rmdir /tmp/Dev-[12] 2>/dev/null || true' EXIT
  kubectl create -f plugin.yaml >/dev/null
  expect 'the unmodified DaemonSet registers two devices' 2 "${offered[@]}"
  kubectl delete -f plugin.yaml >/dev/null
  expect 'none is allocatable without the plug-in' 0 "${offered[@]}"

  kubectl set env --local -f plugin.yaml CDI_ENABLED=1 -o yaml | kubectl create -f - >/dev/null
  device_pod first
  expect 'a pod gets the mount and the CDI device' 'CDI-Dev-1 /tmp/Dev-1' kubectl logs first
  expect 'its status has the health of the device' 'health: Healthy' kubectl get pod first -o yaml

  agent=$(pgrep -of "^[^ ]* agent .*$PWD/data/nodes/n1")
  kill -KILL "$agent"
  device_pod second
  expect 'a new agent gives out the other device' 'CDI-Dev-2 /tmp/Dev-2' kubectl logs second
  expect "Kubernetes' client reads the pod resources" 'first [Dev-1] second [Dev-2] of 2' "${resources[@]}"
  device_pod third
  expect 'a third pod has to wait' 'Insufficient example.com/resource' kubectl get pod third -o yaml
  kubectl delete pod first >/dev/null
  expect 'it gets the device of a deleted pod' CDI-Dev-1 kubectl logs third
  kubectl delete pod second third >/dev/null
  kubectl delete -f plugin.yaml --cascade=foreground >/dev/null
}
