# Functions that install the missing packages for a build, a node or the tests.
# ./trierarch, ./test and the scripts in integration/ source this file.
# shellcheck shell=bash

# shellcheck source=integration/host.sh
. "${BASH_SOURCE[0]%/*}/host.sh"

say() { echo "trierarch: $*" >&2; }

# usage FILE: prints the comment at the top of a script.
usage() { sed -n '2,/^set/{/^#/s/^# \?//p}' "$1"; }

# missing_packages COMMAND:PACKAGE...: prints the Debian packages whose command or file is missing.
missing_packages() {
  local pair
  for pair in "$@"; do
    PATH=$PATH:/usr/sbin:/sbin command -v "${pair%%:*}" >/dev/null || [[ $pair = /* && -e ${pair%%:*} ]] || echo "${pair#*:}"
  done
}

# install_missing COMMAND:PACKAGE...: installs those packages, with one call of the package manager.
install_missing() {
  local missing
  mapfile -t missing < <(missing_packages "$@")
  [ ${#missing[@]} = 0 ] || install_packages "${missing[@]}"
}

# Installs Rust with rustup. Uses Debian's rustup package if there is one (Debian 13 and later). Otherwise downloads the
# Rust project's installer and verifies its published checksum.
install_rust() {
  [ "$(package_manager)" != apt-get ] || install_missing rustup:rustup 2>/dev/null || true
  if ! command -v rustup >/dev/null; then
    install_missing curl:curl || return
    local from work
    from=${RUSTUP_UPDATE_ROOT:-https://static.rust-lang.org/rustup}/dist/$(uname -m)-unknown-linux-gnu
    work=$(mktemp -d)
    say "installing rustup from $from"
    (cd "$work" && curl -fsSL --retry 3 -o rustup-init "$from/rustup-init" && curl -fsSL --retry 3 "$from/rustup-init.sha256" |
      awk '{print $1 "  rustup-init"}' | sha256sum --check --quiet && chmod +x rustup-init &&
      ./rustup-init -y --quiet --no-modify-path --default-toolchain none >/dev/null)
    local code=$?
    rm -rf "$work"
    [ $code = 0 ] || return $code
    PATH=$HOME/.cargo/bin:$PATH
  fi
  say 'installing the Rust toolchain'
  rustup default stable >/dev/null
}

# Prints the oldest release of Rust that can build the workspace, such as 1.95.
required_rust() { sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml; }

# rust_release [COMMAND...]: prints the release of the default compiler, or of the one that COMMAND runs.
rust_release() { "$@" rustc --version 2>/dev/null | sed -n 's/^rustc \([0-9]*\.[0-9]*\).*/\1/p'; }

is_new_enough() { [ -n "$1" ] && printf '%s\n' "$(required_rust)" "$1" | sort -VC; }

is_reference_rust() { [ "$(rust_release)" = "$(required_rust)" ]; }

# Selects the release of Rust that enforces the lints, if rustup has it and the user has chosen no other.
prefer_reference_rust() {
  [ -z "${RUSTUP_TOOLCHAIN:-}" ] && ! is_reference_rust || return 0
  local toolchain
  for toolchain in $(rustup toolchain list 2>/dev/null | cut -d' ' -f1); do
    if [ "$(rust_release rustup run "$toolchain")" = "$(required_rust)" ]; then export RUSTUP_TOOLCHAIN=$toolchain; return; fi
  done
}

# Selects a compiler that is new enough. Prefers one that is installed, because not every machine can download another.
select_rust() {
  is_new_enough "$(rust_release)" && return
  local toolchain
  for toolchain in $(rustup toolchain list 2>/dev/null | cut -d' ' -f1); do
    if is_new_enough "$(rust_release rustup run "$toolchain")"; then export RUSTUP_TOOLCHAIN=$toolchain; return; fi
  done
  if [ -n "$(rust_release)" ] && command -v rustup >/dev/null; then
    # Leave the user's default toolchain as it is.
    say "Rust $(rust_release) is too old, installing Rust $(required_rust) beside it"
    rustup toolchain install --no-self-update "$(required_rust)" >/dev/null && export RUSTUP_TOOLCHAIN=$(required_rust)
  elif [ -z "$(rust_release)" ]; then
    install_rust
  fi
  is_new_enough "$(rust_release)"
}

# prepare_compilers [COMMAND:PACKAGE...]: installs the build tools, which are Rust, and a C++ compiler and libclang for
# RocksDB. Further packages are installed with them, so that a user is asked only once.
prepare_compilers() {
  local missing=()
  can_compile_cpp || missing+=(g++)
  can_use_libclang || missing+=(clang libclang-dev)
  # Cargo needs the CA certificates to download crates, and Rust's installer needs curl.
  has_ca_certificates || missing+=(ca-certificates)
  PATH=$HOME/.cargo/bin:$PATH command -v rustc >/dev/null || set -- "$@" curl:curl
  mapfile -t -O ${#missing[@]} missing < <(missing_packages awk:gawk xargs:findutils flock:util-linux "$@")
  if command -v "${CXX:-g++}" >/dev/null && [ "${missing[0]:-}" = g++ ]; then
    say "${CXX:-g++} cannot compile C++20: install GCC 11 or newer, and name it in CXX"
    return 1
  fi
  [ ${#missing[@]} = 0 ] || install_packages "${missing[@]}" || return
  prepare_rust
}

prepare_rust() {
  # A script that `./test --long` starts may build the program for users. See use_test_build.
  [[ ${RUSTC_WORKSPACE_WRAPPER:-} != */integration/runner/compile ]] || unset RUSTC_WORKSPACE_WRAPPER
  [ -d "$HOME/.cargo/bin" ] && PATH=$HOME/.cargo/bin:$PATH
  prefer_reference_rust
  select_rust || {
    say "Rust $(required_rust) or newer is missing and could not be installed: see https://rustup.rs, then run this command again"
    return 1
  }
  # A newer compiler may have new lints that are errors by default. Cargo appends these flags to those of its configuration.
  if ! is_reference_rust; then
    export "CARGO_TARGET_$(rustc --print host-tuple | tr a-z- A-Z_)_RUSTFLAGS=--cap-lints=warn"
  fi
}

has_reference_lints() { is_reference_rust && cargo clippy --version >/dev/null 2>&1; }

# The selection of ./test --full. It has the bugs that the simulator must find, which the quick build must not have.
WORKSPACE=(--workspace --features=trierarch-sim/planted)

# Makes cargo compile the workspace as ./test does, so that the scripts reuse each other's build.
use_test_build() {
  has_reference_lints || export TRIERARCH_NO_LINTS=1
  RUSTC_WORKSPACE_WRAPPER=$(pwd -P)/integration/runner/compile
  export RUSTC_WORKSPACE_WRAPPER
  leave_rocksdb_to_cargo
}

build_directory() { realpath -m "${CARGO_TARGET_DIR:-target}"; }

# build_quick [CARGO_OPTION...]: makes the quick build, which ./trierarch and ./test share. Selecting a test gives the
# libraries the features that all tests need, so that none is compiled twice. This test is the smallest, and it brings the
# test runner along.
build_quick() {
  use_test_build
  cargo build "$@" --profile quick --workspace --bin trierarch --bin trierarch-simulator --test build_order
}

# Lets raft/build.rs choose the library, unless ROCKSDB_LIB_DIR names one outside the cache.
leave_rocksdb_to_cargo() { [[ ${ROCKSDB_LIB_DIR:-} != */rocksdb-*+*-* ]] || unset ROCKSDB_LIB_DIR ROCKSDB_STATIC; }

# Builds RocksDB if necessary, unless ROCKSDB_LIB_DIR names another library. Earlier releases lack raft/build.rs.
prepare_rocksdb() {
  # A library in the cache may belong to another checkout, with another version.
  if [[ -n ${ROCKSDB_LIB_DIR:-} && $ROCKSDB_LIB_DIR != */rocksdb-*+*-* ]]; then return; fi
  local variables
  variables=$(raft/rocksdb.sh env) && eval "$variables"
}

prepare_build() { prepare_compilers && prepare_rocksdb; }

# Installs the packages that a node needs.
prepare_node() {
  # The registry client does not start on a machine without CA certificates, even to reach the cluster's own registry.
  install_missing nft:nftables /etc/ssl/certs/ca-certificates.crt:ca-certificates
}

# Installs the packages that the tests need, including those of a node.
prepare_tests() {
  prepare_node
  # The tests copy busybox into their own root file systems, so it must be statically linked.
  local busybox=/bin/busybox
  ! ldd "$busybox" >/dev/null 2>&1 || busybox=/nonexistent/busybox
  # Look for initdb, because /usr/lib/postgresql also exists if only the client is installed.
  local initdb
  initdb=$(compgen -G '/usr/lib/postgresql/*/bin/initdb' | tail -n 1)
  initdb=${initdb:-/nonexistent/initdb}
  local faketime
  faketime=$(compgen -G '/usr/lib/*/faketime/libfaketime.so.1' | tail -n 1)
  # An installed kubectl is kept. Debian's is old (1.20), but the tests work with either.
  install_missing nft:nftables ip:iproute2 curl:curl skopeo:skopeo "$busybox:busybox-static" conntrack:conntrack iptables:iptables \
    mmdebstrap:mmdebstrap mkfs.ext4:e2fsprogs losetup:mount setpriv:util-linux kubectl:kubernetes-client git:git ssh-agent:openssh-client \
    dpkg-shlibdeps:dpkg-dev strip:binutils "$initdb:postgresql" jq:jq restic:restic sqlite3:sqlite3 openssl:openssl chromium-headless-shell:chromium-headless-shell \
    "${faketime:-/nonexistent/libfaketime}:libfaketime" newuidmap:uidmap pasta:passt slirp4netns:slirp4netns pgrep:procps \
    wireguard-go:wireguard-go python3:python3 make:make
}

# conda_install PREFIX ARGUMENT...: installs packages from conda-forge in a directory of their own.
conda_install() { micromamba create --yes --quiet --override-channels --channel conda-forge --prefix "$@" >&2; }

# conda_prefix ARGUMENT...: prints a directory in the cache that has these packages from conda-forge, and installs them
# if they are missing.
conda_prefix() {
  local prefix
  prefix=${TRIERARCH_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/trierarch}/conda-$(sha256sum <<<"$*" | cut -c1-12)
  if [ ! -e "$prefix/.complete" ]; then
    command -v micromamba >/dev/null || { say "micromamba is missing; it is needed to install these from conda-forge: $*"; return 1; }
    say "installing from conda-forge: $*"
    mkdir -p "${prefix%/*}" && rm -rf "$prefix" || return
    conda_install "$prefix" "$@" ||
      { say "the installation failed; to see why, run: micromamba create --dry-run -n test -c conda-forge ${*@Q}"; return 1; }
    touch "$prefix/.complete"
  fi
  echo "$prefix"
}

# Prints the path of MinIO, the S3 server of the backup tests. Installs it in the cache if it is missing.
s3_server() {
  local prefix=${TRIERARCH_CACHE:-$HOME/.cache/trierarch}/minio
  if [ ! -x "$prefix/bin/minio" ]; then
    mkdir -p "${prefix%/*}" && rm -rf "$prefix" || return
    if command -v minio >/dev/null; then
      mkdir -p "$prefix/bin" && ln -s "$(command -v minio)" "$prefix/bin/minio"
    elif command -v micromamba >/dev/null; then
      say 'installing MinIO from conda-forge'
      conda_install "$prefix" minio-server
    elif command -v go >/dev/null; then
      say 'building MinIO, which takes several minutes'
      GOBIN=$prefix/bin CGO_ENABLED=0 nice go install github.com/minio/minio@latest >&2
    else
      say 'MinIO is missing: put minio, micromamba or go in PATH'
    fi
  fi
  [ -x "$prefix/bin/minio" ] && echo "$prefix/bin/minio"
}
