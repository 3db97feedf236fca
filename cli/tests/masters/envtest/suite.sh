# Starts the assets with envtest's flags, uses them, and kills itself. The arguments are two free ports.
set -eu
etcd=http://127.0.0.1:$1 port=$2 certs=$PWD/tmp/k8s_test_framework_1
mkdir -p "$certs"
echo "$CA" >ca.crt; echo "$CERTIFICATE" >"$certs/apiserver.crt"; echo "$KEY" >"$certs/apiserver.key"
bare=$(./trierarch envtest) full=$(./trierarch envtest --controllers --nodes 2)
flags=(--allow-privileged=true --authorization-mode=RBAC --bind-address=127.0.0.1 "--cert-dir=$certs"
  --client-ca-file=ca.crt --disable-admission-plugins=ServiceAccount "--etcd-servers=$etcd" "--secure-port=$port"
  "--service-account-signing-key-file=$certs/apiserver.key" --service-cluster-ip-range=10.0.0.0/24 --insecure-port=0 '')
kubectl() {
  "$bare/kubectl" --server "https://127.0.0.1:$port" --certificate-authority ca.crt \
    --client-certificate "$certs/apiserver.crt" --client-key "$certs/apiserver.key" "$@"
}
await() { # PATTERN COMMAND...
  local deadline=$((SECONDS + 60)) output
  until output=$("${@:2}" 2>&1 || true); [[ $output == $1 ]]; do
    [ $SECONDS -lt $deadline ] || { echo "${*:2}: expected $1, got: $output"; exit 1; }
    sleep 0.05
  done
}

"$bare/etcd" --data-dir=tmp/k8s_test_framework_2 "--listen-client-urls=$etcd" "--advertise-client-urls=$etcd" \
  --listen-peer-urls=http://localhost:0 &
await '' eval ": </dev/tcp/127.0.0.1/$1"
await '*unexpected argument*' "$bare/kube-apiserver" "${flags[@]}" --token-auth-file=tokens
"$bare/kube-apiserver" "${flags[@]}" &
await ok kubectl get --raw /healthz
await '*Ignored a flag*another kube-apiserver*' "$bare/kube-apiserver" "${flags[@]}" --secure-port=0 --profiling
await '*created' kubectl run lone --image=none
await '*created' kubectl create deployment web --image=none --replicas=2
await service/kubernetes kubectl get services,serviceaccounts,secrets,storageclasses,replicasets,nodes -A -o name
await '*Forbidden*' kubectl get pods --as=stranger
kill $!; wait $!

"$full/kube-apiserver" "${flags[@]}" --authorization-mode=AlwaysAllow --enable-admission-plugins=ServiceAccount &
await 2 kubectl get deployment web -o 'jsonpath={.status.availableReplicas}' --as=stranger
await 'default default' kubectl get pods -l app=web -o 'jsonpath={..serviceAccountName}'
await '*deleted*' kubectl delete deployment web
await pod/lone kubectl get pods,replicasets -o name
kill -9 $$
