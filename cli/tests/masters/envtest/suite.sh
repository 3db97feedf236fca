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
await '*unexpected argument*' "$bare/kube-apiserver" "${flags[@]}" --cloud-provider=none
"$bare/kube-apiserver" "${flags[@]}" &
await ok kubectl get --raw /healthz
await '*Ignored a flag*another kube-apiserver*' "$bare/kube-apiserver" "${flags[@]}" --secure-port=0 --profiling
await '*created' kubectl run lone --image=none
await '*created' kubectl create deployment web --image=none --replicas=2
await service/kubernetes kubectl get services,serviceaccounts,secrets,storageclasses,replicasets,nodes -A -o name
await '*Forbidden*' kubectl get pods --as=stranger
kill $!; wait $!

echo 'secret,operator,1,"a,b"' >the_tokens
"$bare/kube-apiserver" "${flags[@]}" --token_auth_file=the_tokens --delete-collection-workers=10 \
  --service-cluster-ip-range=10.0.0.0/24,fd00::/108 --enable-admission-plugins=OwnerReferencesPermissionEnforcement \
  --disable-admission-plugins=NamespaceLifecycle,ValidatingAdmissionWebhook &
operator() { "$bare/kubectl" --server "https://127.0.0.1:$port" --certificate-authority ca.crt --token secret "$@"; }
owned() { # BLOCKS
  echo "{apiVersion: v1, kind: ConfigMap, metadata: {name: owned-$1, ownerReferences:
    [{apiVersion: apps/v1, kind: Deployment, name: web, uid: u, blockOwnerDeletion: $1}]}}" | operator create -f -
}
await '*operator*' operator auth whoami
cat >hook.yaml <<END
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: broken}
webhooks:
- {name: broken.example.com, sideEffects: None, admissionReviewVersions: [v1], clientConfig: {service: {namespace: a, name: b}},
   rules: [{apiGroups: [""], apiVersions: [v1], resources: [configmaps], operations: [CREATE]}]}
END
await '*created' kubectl create -f hook.yaml
await '*created' kubectl create configmap homeless -n absent
await '*created' kubectl create role writer --verb=create,patch --resource=configmaps
await '*created' kubectl create rolebinding writer --role=writer --group=b
await '*created' owned false
await "*you can't set finalizers on*" owned true
await '*created' kubectl create role finalizer --verb=update --resource=deployments/finalizers
await '*created' kubectl create rolebinding finalizer --role=finalizer --user=operator
await '*created' owned true
await '*created' kubectl create role reader --verb=get --resource=configmaps
await '*created' kubectl create rolebinding reader --role=reader --user=operator
await "*you can't delete*" operator patch configmap owned-true --type=merge -p '{"metadata": {"ownerReferences": null}}'
await '*deleted*' kubectl delete -f hook.yaml
kill $!; wait $!

"$full/kube-apiserver" "${flags[@]}" --authorization-mode=AlwaysAllow --enable-admission-plugins=ServiceAccount &
await 2 kubectl get deployment web -o 'jsonpath={.status.availableReplicas}' --as=stranger
echo '{apiVersion: authorization.k8s.io/v1, kind: SubjectAccessReview,
  spec: {user: stranger, resourceAttributes: {verb: list, resource: pods}}}' >review.yaml
await true kubectl create -f review.yaml -o 'jsonpath={.status.allowed}'
await '*logged in*' "$bare/kubectl" --server "https://127.0.0.1:$port" --certificate-authority ca.crt \
  --username stranger --password none get --raw /api
await 'default default' kubectl get pods -l app=web -o 'jsonpath={..serviceAccountName}'
await '*deleted*' kubectl delete deployment web
await pod/lone kubectl get pods,replicasets -o name
kill -9 $$
