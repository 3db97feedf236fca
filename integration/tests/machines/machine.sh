# shellcheck shell=bash
# Words that make machines, for the table in main.rs. They are used in namespaces of their own, so that nothing outside them changes.
ip link set lo up
mkdir -p /run/trierarch && mount -t tmpfs none /run/trierarch
# the names of every machine here are resolved by a service on its loopback address, as on Ubuntu and Fedora
printf 'nameserver 127.0.0.53\noptions edns0 trust-ad\nsearch .\n' >"$place/resolv.conf"
mount --bind "$place/resolv.conf" /etc/resolv.conf

# net_setting NAME VALUE: a setting of this machine's own network, if its kernel has it
net_setting() { [ ! -e "/proc/sys/net/$1" ] || echo "$2" >"/proc/sys/net/$1"; }
# bridge NAME ADDRESS: a network that is there already
bridge() { ip link add "$1" type bridge; ip addr add "$2" dev "$1"; ip link set "$1" up; }

# called_by_sudo: the user who starts the cluster is the user `ann`, who has a home
called_by_sudo() {
  mkdir "$place/ann"; chown 1000:1000 "$place/ann"
  { printf 'ann:x:1000:1000::%s:/bin/sh\n' "$place/ann"; cat /etc/passwd; } >"$place/passwd"
  mount --bind "$place/passwd" /etc/passwd
  export SUDO_UID=1000 SUDO_GID=1000 SUDO_USER=ann
}

# drop CAPABILITY, drop_all_but LIST: the user who starts the cluster has no such rights
drop() { exec setpriv --bounding-set="-$1" --inh-caps="-$1" "$self" --inside "$name" "$data"; }
drop_all_but() { exec setpriv --bounding-set="-all,+${1//,/,+}" --inh-caps=-all "$self" --inside "$name" "$data"; }

# container: as by `docker run --privileged` where cgroups are v2, without a volume. It has a root file system of two layers, devices and host name of
# its own, a cgroup whose top holds processes, and a first process that looks after no others.
container() {
  local top=/sys/fs/cgroup own controller
  [ -e $top/cgroup.controllers ] || top=$top/unified
  own=$top/trierarch-test/$name; mkdir -p "$own"
  for controller in $(cat "$top/trierarch-test/cgroup.controllers"); do echo "+$controller" >"$top/trierarch-test/cgroup.subtree_control" || true; done
  echo $$ >"$own/cgroup.procs"
  exec unshare --cgroup --uts --ipc bash -euc '. "$rules/container.sh"; exec "$self" --inside "$name" "$data"'
}
