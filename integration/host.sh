# Functions that find out what this machine can do by trying it, and that name what is missing in the terms of its
# package manager. prepare.sh sources this file.
# shellcheck shell=bash

# Prints apt-get, dnf or pacman, or fails if the machine has none of them.
package_manager() {
  local manager
  for manager in apt-get dnf pacman; do
    if command -v "$manager" >/dev/null; then echo "$manager"; return; fi
  done
  return 1
}

# packages_for MANAGER DEBIAN_PACKAGE...: prints the names that the packages have there, one on each line.
packages_for() {
  local package
  for package in "${@:2}"; do
    case $1:$package in
      dnf:g++) echo gcc-c++ ;;
      dnf:libclang-dev) echo clang-devel ;;
      dnf:uidmap) echo shadow-utils ;;
      pacman:g++) echo gcc ;;
      pacman:libclang-dev) echo clang ;;
      pacman:uidmap) echo shadow ;;
      *) echo "$package" ;;
    esac
  done
}

# install_command MANAGER DEBIAN_PACKAGE...: prints the command with which a user installs the packages.
install_command() {
  local verb=install
  [ "$1" != pacman ] || verb='-S --needed'
  echo "sudo $1 $verb $(packages_for "$@" | uniq | paste -sd' ')"
}

# install_packages DEBIAN_PACKAGE...: installs the packages as root. Otherwise prints the command for that, and fails.
install_packages() {
  local manager names
  if ! manager=$(package_manager); then
    say 'required packages are missing; install the equivalents of one of these lists:'
    for manager in apt-get dnf pacman; do echo "  $(install_command "$manager" "$@")" >&2; done
    return 1
  fi
  if [ "$(id -u)" != 0 ]; then
    say "required packages are missing; install them with: $(install_command "$manager" "$@")"
    return 1
  fi

  mapfile -t names < <(packages_for "$manager" "$@" | uniq)
  say "installing ${names[*]}"
  case $manager in
    apt-get)
      apt-get install -y -qq --no-install-recommends "${names[@]}" 2>/dev/null ||
        { apt-get update -qq && apt-get install -y -qq --no-install-recommends "${names[@]}"; }
      ;;
    dnf) dnf install -y -q "${names[@]}" ;;
    pacman) pacman -S --needed --noconfirm "${names[@]}" ;;
  esac >/dev/null
}

# Rust links with cc, and RocksDB needs C++20.
can_compile_cpp() {
  "${CXX:-g++}" -std=c++20 -x c++ - -o /dev/null 2>/dev/null <<<$'#include <concepts>\nint main() {}' &&
    command -v cc >/dev/null
}

# Prints the files among which bindgen looks for libclang. It cannot use libclang-cpp.
libclang_candidates() {
  local directories=("${LIBCLANG_PATH:-}") directory
  if [ -f "${LIBCLANG_PATH:-}" ]; then echo "$LIBCLANG_PATH"; return; fi
  if [ -z "${LIBCLANG_PATH:-}" ]; then
    IFS=: read -ra directories <<<"${LD_LIBRARY_PATH:-}:$("${LLVM_CONFIG_PATH:-llvm-config}" --libdir 2>/dev/null)"
    directories+=('/usr/local/llvm*/lib*' /usr{,/local}/'lib*'{,'/*','/*/*'})
  fi
  for directory in "${directories[@]}"; do
    [ -z "$directory" ] || compgen -G "$directory/libclang[.-][s0-9]*" || true
  done
}

# Succeeds if a program can be linked with libclang.
can_use_libclang() {
  local library program='extern "C" void *clang_createIndex(int, int); int main() { return !clang_createIndex(0, 0); }'
  while IFS= read -r library; do
    "${CXX:-g++}" -x c++ - -x none "$library" -Wl,--allow-shlib-undefined -o /dev/null 2>/dev/null <<<"$program" && return
  done < <(libclang_candidates)
  return 1
}

has_ca_certificates() {
  local file
  for file in "${SSL_CERT_FILE:-}" /etc/ssl/{certs/ca-certificates.crt,ca-bundle.pem,cert.pem} \
    /etc/pki/{tls/certs/ca-bundle.crt,ca-trust/extracted/pem/tls-ca-bundle.pem}; do
    [ ! -s "$file" ] || return 0
  done
  return 1
}

has_subordinate_ids() {
  getsubids "$(id -un)" >/dev/null 2>&1 || grep -qs -e "^$(id -un):" -e "^$(id -u):" /etc/subuid
}

# obstacle_to_pods PROFILE: prints why this user cannot run pods on this machine, or nothing. PROFILE may be empty. This is
# only a forecast from before the build. `trierarch up` checks more, and prints the remedies.
obstacle_to_pods() {
  local namespaces=(--net --mount --pid --fork --mount-proc) bounding_set cap_sys_admin=21
  command -v unshare >/dev/null || return 0
  bounding_set=$(sed -n 's/^CapBnd:\t//p' /proc/self/status)
  if (((0x$bounding_set >> cap_sys_admin & 1) == 0)); then
    echo 'this container lacks the capability CAP_SYS_ADMIN'
  elif [ "$(id -u)" = 0 ]; then
    if ! unshare "${namespaces[@]}" true 2>/dev/null; then
      echo 'namespaces cannot be created'
    elif [ ! -w /sys/fs/cgroup/cgroup.procs ] && [ ! -w /sys/fs/cgroup/memory/cgroup.procs ]; then
      echo 'the cgroup file system is missing or read-only'
    fi
  elif grep -qsx 1 /proc/sys/kernel/apparmor_restrict_unprivileged_userns; then
    grep -qsF "$(build_directory)/${1/dev/debug}" /etc/apparmor.d/trierarch.local ||
      echo 'AppArmor allows user namespaces only to programs with a profile'
  elif ! unshare --user --map-root-user true 2>/dev/null; then
    echo 'user namespaces cannot be created'
  elif ! unshare --user --map-root-user "${namespaces[@]}" true 2>/dev/null; then
    echo '/proc cannot be mounted in a user namespace'
  elif grep -q '^NoNewPrivs:.1' /proc/self/status; then
    echo 'setuid programs such as newuidmap are disabled'
  elif ! has_subordinate_ids 2>/dev/null; then
    echo 'this user has no subordinate IDs'
  fi
}

# Prints what a local cluster needs, as COMMAND:PACKAGE on each line.
node_tools() {
  echo nft:nftables
  [ "$(id -u)" != 0 ] || return 0
  echo newuidmap:uidmap
  command -v pasta >/dev/null || echo slirp4netns:slirp4netns
}
