# shellcheck shell=bash
# Runs a suite on a cluster in a network namespace that has only loopback. The cluster has the image busybox:test.
#
# The suite's script FOLDER/run sources this file, defines these functions, and calls run_suite:
#   fetch_NAME     prepares a test's files in the working directory, with access to the package registries
#   test_NAME      runs the test inside the network namespace
#   diagnose NAME  prints the state of the cluster after a failed test
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
program=$(readlink -f "${TRIERARCH_BINARY:-${CARGO_TARGET_DIR:-$here/../../../target}/debug/trierarch}")
network=10.131.0.0

kubectl() { command "${KUBECTL:-kubectl}" "$@"; }
skip() { echo "$1"; exit 77; }
need() { for tool; do type -P "$tool" >/dev/null || skip "$tool is not installed"; done; }

# add_program IMAGE FILE: puts a program at the root of an image, and its shared libraries in their places.
add_program() {
  install -D -t "images/$1/root" "$2"
  # ldd omits the loader of a program that needs no library, so take it from the shell.
  { ldd "$2" /bin/sh 2>/dev/null || true; } | sed -n 's#^[^/]*\(/[^ ]*\) (0x.*#\1#p' | sort -u |
    xargs -r cp -L --parents -t "images/$1/root"
}

# build_image IMAGE TAG
build_image() {
  printf 'FROM scratch\nCOPY root/ /\nUSER 65532\n' >"images/$1/Containerfile"
  "$program" image build -t "$2" "images/$1" >>build.log 2>&1 || { tail build.log; return 1; }
}

clean_up() {
  [ -z "${TRIERARCH_KEEP:-}" ] || { echo "kept the cluster in $PWD/data"; return; }
  "$program" down --images >/dev/null && rm -rf "$PWD"
}

# run_suite CLUSTER 'ALL NAMES' [NAME...]: runs the named tests, or all. CLUSTER has at most six characters.
run_suite() {
  local cluster=$1 known name code failed
  read -ra known <<<"$2"; shift 2
  if [ "${1:-}" != --inside ]; then
    [ $# -gt 0 ] || set -- "${known[@]}"
    for name; do
      [[ " ${known[*]} " == *" $name "* ]] || { echo "unknown program $name: choose from ${known[*]}" >&2; exit 2; }
    done
    need "${KUBECTL:-kubectl}" busybox
    umask 022
    work=$(mktemp -d -p /var/tmp); trap 'rm -rf "$work"' EXIT
    chmod 755 "$work"; cd "$work"
    add_program busybox "$(type -P busybox)"
    for name; do "fetch_$name"; done
    TRIERARCH_BINARY=$program exec unshare --net "$here/run" --inside "$work" "$@"
  fi

  cd "$2"; shift 2
  ip link set lo up
  unset HTTP_PROXY http_proxy HTTPS_PROXY https_proxy ALL_PROXY all_proxy
  export TRIERARCH_DATA_DIR=$PWD/data KUBECONFIG=$PWD/data/kubeconfig KUBECACHEDIR=$PWD/cache
  trap clean_up EXIT
  "$program" up --name "$cluster" --network "$network" --node-cpus 2 --experiments --timeout 180 >/dev/null
  build_image busybox busybox:test
  failed=0
  set +e
  for name; do
    echo "== $name"
    # As part of a condition, the subshell would ignore `set -e`.
    (set -e; "test_$name")
    code=$?
    [ $code = 0 ] || { failed=1; diagnose "$name"; }
  done
  return $failed
}
