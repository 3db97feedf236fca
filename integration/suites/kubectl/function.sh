#!/usr/bin/env bash
# Runs one function of Kubernetes' test/cmd, and prints `RESULT OUTCOME FILE:LINE` for each assertion and failed command.
# test-cmd starts this script in new namespaces, and sets TREE, CLIENT, SERVER, PROGRAM and KUBERNETES.
# shellcheck disable=SC2034,SC2329 # The tests use these variables and functions.
[ $$ = 1 ] || { echo 'this script must be started by test-cmd' >&2; exit 2; }
wanted_function=$1
api_url=https://127.0.0.1:6443
exec 8>&1

# The tests write to their own tree and to fixed names in /tmp, so each run gets both for itself.
prepare_files() {
  mount -t tmpfs tmpfs /mnt
  mkdir -p /mnt/{bin,kubernetes,tmp,home/.kube}
  touch /mnt/{bin/kubectl,trierarch,home/empty}
  mount --bind "${CLIENT:?}" /mnt/bin/kubectl
  mount --bind "${PROGRAM:?}" /mnt/trierarch
  mount --bind "${KUBERNETES:?}" /mnt/kubernetes
  cp -r "${TREE:?}" /mnt/tree
  mount --bind /mnt/tmp /tmp
}

await_url() {
  local deadline=$((SECONDS + 120))
  until curl --silent --insecure --fail --oauth2-bearer admin-token --output /dev/null "$1"; do
    [ $SECONDS -lt $deadline ] || { echo "no response from $1"; tail /mnt/*.log; return 1; }
    sleep 0.2
  done
}

start_servers() {
  local programs=/mnt/kubernetes options=(--advertise-address 127.0.0.1 --endpoint-reconciler-type none)
  local disabled=ServiceAccount,DefaultTolerationSeconds,StorageObjectInUseProtection
  if [ "${SERVER:?}" = ours ]; then
    programs=$(/mnt/trierarch envtest --controllers --dir /mnt/envtest)
    options=()
  fi

  busybox httpd -p 127.0.0.1:8099 -h /mnt/tree
  "$programs/etcd" --data-dir=/mnt/etcd --{listen,advertise}-client-urls=http://127.0.0.1:2379 &>/mnt/etcd.log &
  openssl ecparam -genkey -name prime256v1 -noout -out /tmp/apiserver.key
  openssl req -x509 -key /tmp/apiserver.key -out /tmp/apiserver.crt -subj /CN=localhost \
    -addext subjectAltName=DNS:localhost,IP:127.0.0.1
  await_url http://127.0.0.1:2379/health

  "$programs/kube-apiserver" "${options[@]}" --bind-address=127.0.0.1 --secure-port=6443 --cert-dir=/tmp \
    --etcd-servers=http://127.0.0.1:2379 --service-cluster-ip-range=10.0.0.0/24 --allow-privileged=true \
    --service-account-{,signing-}key-file=/tmp/apiserver.key --service-account-issuer=$api_url \
    --client-ca-file=hack/testdata/ca/ca.crt --token-auth-file=hack/testdata/auth-tokens.csv \
    --authorization-mode=RBAC,AlwaysAllow --disable-admission-plugins=$disabled &>/mnt/api.log &
  await_url $api_url/readyz

  if [ "$SERVER" = real ]; then
    cp ~/.kube/config /mnt/controllers.conf
    "$programs/kube-controller-manager" --kubeconfig /mnt/controllers.conf --secure-port 0 --leader-elect=false \
      --cluster-signing-cert-file hack/testdata/ca/ca.crt --cluster-signing-key-file hack/testdata/ca/ca.key \
      &>/mnt/controllers.log &
  fi
  await_url $api_url/api/v1/namespaces/default/serviceaccounts/default
}

record() { # OUTCOME: records it for the innermost caller in test/cmd
  local frame
  for ((frame = 1; frame < ${#BASH_SOURCE[@]}; frame++)); do
    [[ ${BASH_SOURCE[frame]} != */test/cmd/* ]] || break
  done
  printf '\nRESULT %s %s:%s\n' "$1" "${BASH_SOURCE[frame]##*/}" "${BASH_LINENO[frame - 1]}" >&8
}

run_assertion() { if "$@"; then record passed; else record failed; fi; }

set -e
ip link set lo up
prepare_files
cd /mnt/tree
# The real kubectl comes second in PATH, where it provides only Kustomize.
PATH=/mnt/bin:/mnt/kubernetes:$PATH
export HOME=/mnt/home TERM=dumb TRIERARCH_KUBECTL_FALLBACK=off KUBERNETES_MASTER=$api_url
kubectl config set-cluster local --server $api_url --insecure-skip-tls-verify
kubectl config set-credentials test-admin --token admin-token
kubectl config set-context test --cluster local --user test-admin
kubectl config use-context test
start_servers
disown -a # The tests wait for all jobs.
kubectl create -f - <<'END'
apiVersion: v1
kind: Node
metadata: {name: 127.0.0.1, annotations: {save-managers: "true"}}
status: {capacity: {memory: 1Gi}}
END
set +e

# These settings make a short run of a Go program cheaper.
export GOGC=400 GOMAXPROCS=1
KUBE_TEMP=$HOME THIS_PLATFORM_BIN=/mnt/bin CONTEXT=test SED='sed' ALLOW_SKEW=true SUPPORTED_RESOURCES=('*')
for script in hack/lib/{util,logging,test}.sh test/cmd/legacy-script.sh; do
  # shellcheck source=/dev/null
  . "/mnt/tree/$script"
done

for assertion in $(compgen -A function kube::test::); do
  case $assertion in
    *::object_assert | *::if_supports_resource) ;; # The first one is only called by other assertions.
    *_assert | *::if_* | *::diff)
      eval "original::$(declare -f "$assertion"); $assertion() { run_assertion original::$assertion \"\$@\"; }"
      ;;
  esac
done
kube::log::error_exit() { record error; }
kube::test::clear_all() { true; }

# If WHAT is set, runTests defines the tests' variables and calls record_command once.
if [ "$wanted_function" = outside_functions ]; then
  record_command() { true; }
else
  WHAT=one
  record_command() { create_and_use_new_namespace; "$wanted_function"; true; }
fi
set -o errtrace
trap '[ "$BASH_SUBSHELL" != 0 ] || record error' ERR
runTests
record finished
