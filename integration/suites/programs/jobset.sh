# JobSet is a controller-runtime operator, and is installed with its own manifests. It elects a leader, issues the
# certificate of its webhooks, and manages Jobs and a headless Service. modules/go.mod selects its version.

fetch_jobset() {
  need go
  kubectl version --client -o json | jq -e '.kustomizeVersion >= "v5"' >/dev/null || skip 'kubectl is older than 1.27'
  CGO_ENABLED=0 go -C "$here/modules" build -ldflags '-s -w' -o "$PWD/images/jobset/root/manager" sigs.k8s.io/jobset
  kubectl kustomize "$(module_dir sigs.k8s.io/jobset)/config/default" >operator.yaml
}

test_jobset() {
  build_image jobset "$(sed -n 's/^ *image: \(.*jobset.*\)/\1/p' operator.yaml)"
  kubectl apply --server-side -f operator.yaml >/dev/null
  expect 'the operator becomes ready' 1/1 kubectl -n jobset-system get deployments
  expect 'it holds its Lease' jobset-controller-manager kubectl -n jobset-system get leases

  sed 's/targetReplicatedJobs: .*/targetReplicatedJobs: [missing]/' "$here/jobset.yaml" >invalid.yaml
  expect 'its validating webhook refuses a JobSet' "invalid replicatedJob name 'missing'" \
    kubectl create --dry-run=server -f invalid.yaml
  kubectl create -f "$here/jobset.yaml" >/dev/null
  expect 'its mutating webhook sets defaults' 'completionMode: Indexed' kubectl get jobset pair -o yaml
  expect 'it creates suspended Jobs' Suspended kubectl get job pair-server-0

  kubectl -n jobset-system delete pods --all >/dev/null
  expect 'its replacement serves the webhooks' patched \
    kubectl patch jobset pair --type merge -p '{"spec": {"suspend": false}}'
  expect 'it restarts the Jobs after a failure, and reports their completion' 'Completed 1' \
    kubectl get jobset pair -o 'jsonpath={.status.terminalState} {.status.restarts}'
  expect 'the pods found each other by name' pair-server-0-0 kubectl logs job/pair-client-0

  kubectl delete jobset pair --cascade=foreground --timeout=2m >/dev/null
  expect "the JobSet's objects are deleted with it" 'No resources found' \
    kubectl get jobs,pods,services --field-selector metadata.name!=kubernetes
  kubectl delete -f operator.yaml --timeout=2m >/dev/null
  echo 'ok: the operator is uninstalled'
}
