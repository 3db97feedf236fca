# shellcheck shell=bash
# Sets up the simulated host of restricted.rs, in new network, mount and PID namespaces and an empty working directory.
set -eux -o pipefail
umask 022
chmod 755 .
mkdir -p user/bin context www
touch user/bin/trierarch
mount --bind "${PROGRAM:?}" user/bin/trierarch
place=$PWD

# The host has one link. 10.190.0.2 stands for another machine.
ip -batch - <<END
link set lo up
link add lan up type veth peer name far
link set far up
address add 10.190.0.1/24 dev lan
address add 10.190.0.2/32 dev lo
route add default via 10.190.0.254
END
echo hello >www/index.html
busybox httpd -p 10.190.0.2:8080 -h www

cp /bin/busybox context/
printf 'FROM scratch\nCOPY busybox /\nENTRYPOINT ["/busybox"]\n' >context/Containerfile

user() { "${AS_USER:?}" "$place/user" trierarch "$@"; }
build() { user build -t box "$place/context"; }
reaches_neighbour() { [ "$(user run --rm box timeout 10 /busybox wget -qO- http://10.190.0.2:8080/)" = hello ]; }

# stand_in NAME: puts the script on standard input first in the user's PATH.
stand_in() { { echo '#!/bin/sh'; cat; } >"user/bin/$1"; chmod 755 "user/bin/$1"; }

# make_private DIRECTORY: keeps later changes to the directory in this mount namespace.
make_private() {
  local layer
  layer=$(mktemp -d -p "$place")
  mount -t tmpfs none "$layer"
  mkdir "$layer"/{upper,work}
  mount -t overlay -o "lowerdir=$1,upperdir=$layer/upper,workdir=$layer/work" none "$1"
}

# refuses PATTERN COMMAND...: checks that the command fails and that its output, which is saved in `out`, matches.
refuses() {
  if "${@:2}" &>out; then return 1; fi
  cat out >&2
  grep -qE -- "$1" out
}
lacks() { ! grep -E -- "$1" out; } # PATTERN

has_no_processes() { ps -eo uid,stat,args | awk '$1 + 0 > 0 && $2 !~ /^Z/ { print; found = 1 } END { exit found }'; }
