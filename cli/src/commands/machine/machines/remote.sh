# What `trierarch machines` does on a machine, as root. Arguments: FUNCTION "ROLE..." [ARGUMENT...]
# Results are lines of the form KEY=VALUE, because a login script may print other lines.
action=$1 roles=$2; shift 2
packaged=/usr/bin/trierarch copied=/usr/local/bin/trierarch unfinished=/run/trierarch-upgrading

fail() { echo "$*" >&2; exit 1; }
property() { systemctl show --value --property="$2" "trierarch-$1.service"; }
digest() { sha256sum 2>/dev/null <"$1" | cut -c1-64; }
started_by() { property "$1" ExecStart | sed -n 's/^{ path=\([^;]*\) ;.*/\1/p'; }
# The package's program takes the place of a copy, so that later packages take effect.
resolve() { if [ "$1" = $copied ] && [ -f $packaged ]; then echo $packaged; else readlink -m "$1"; fi; }
hides_package() { [ "$program" = $packaged ] && [ -e $copied ] && [ ! -L $copied ]; }

program=
for role in $roles; do
  path=$(started_by "$role")
  [ -n "$path" ] && [ -e "/etc/trierarch/$role.env" ] || fail "its $role was not started with --service"
  property "$role" ExecStart | grep -qF "argv[]=$path $role " || fail "trierarch-$role runs a wrapper, $path"
  path=$(resolve "$path")
  [ "${program:-$path}" = "$path" ] || fail "its services run different programs, $program and $path"
  program=$path
done
program=${program:-$(resolve $copied)}

processes() { for role in $roles; do echo "pid=$(property "$role" MainPID)"; done; }

probe() {
  echo "architecture=$(uname -m)"; echo "path=$program"
  if found=$(command -v trierarch); then echo "found=$(digest "$found")"; fi
  if ls /etc/trierarch/*.env >/dev/null 2>&1; then echo joined=yes; fi
  if [ -e $unfinished ]; then echo unfinished=yes; fi
  if hides_package; then echo digest=; fi
  echo "digest=$(digest "$program")"
  for role in $roles; do echo "digest=$(digest "/proc/$(property "$role" MainPID)/exe")"; done
}

dependencies() {
  if command -v nft >/dev/null && [ -d /etc/ssl/certs ]; then :
  elif command -v apt-get >/dev/null; then apt-get update -qq; apt-get install -y -qq nftables ca-certificates
  elif command -v dnf >/dev/null; then dnf install -y -q nftables ca-certificates; fi
}

discard() { rm -f "$program.staged"; }

stage() { # DIGEST; the program is on standard input
  trap discard EXIT
  discard; cat >"$program.staged"; chmod 755 "$program.staged"; sync "$program.staged"
  [ "$(digest "$program.staged")" = "$1" ] || fail "the copy of the program is incomplete"
  timeout 60 "$program.staged" --version | grep -q '^trierarch ' || fail "the program does not run there, or is not trierarch"
  for role in $roles; do
    pid=$(property "$role" MainPID)
    [ "$pid" = 0 ] || { tail -z -n +2 "/proc/$pid/cmdline"; printf '%s\0' --help; } |
      xargs -0 timeout 60 "$program.staged" >/dev/null || fail "the program rejects the options in /etc/trierarch/$role.env"
  done
  trap - EXIT
}

replace() {
  mv -f "$program.staged" "$program"
  if hides_package; then ln -sf $packaged $copied.staged; mv -f $copied.staged $copied; fi
  sync "$(dirname "$program")"
}

# Units only gain lines and words between releases, so any other line is the administrator's.
refresh_unit() { # ROLE TEXT
  unit=$(property "$1" FragmentPath) text=$(printf %s "$2" | sed "s|$packaged|$(started_by "$1")|")
  while read -r line || [ -n "$line" ]; do
    case $line in '#'*) continue ;; esac
    case $text in *"$line"*) ;; *) echo "edited=$unit"; return ;; esac
  done <"$unit"
  printf '%s\n' "$text" >"$unit.staged"; sync "$unit.staged"; mv -f "$unit.staged" "$unit"
}

upgrade() { # DIGEST UNIT_TEXT...
  [ "$(digest "$program.staged")" = "$1" ] || fail "$program.staged has changed: is another upgrade running?"
  old=$(readlink -m "$(started_by "${roles%% *}")")
  # After a failed attempt, the previous program is still the last one that worked.
  if { [ ! -e $unfinished ] || [ ! -e "$program.previous" ]; } && [ -e "$old" ] && [ "$(digest "$old")" != "$1" ]; then
    rm -f "$program.previous"; ln "$old" "$program.previous" 2>/dev/null || cp "$old" "$program.previous"
  fi
  : >$unfinished
  for role in $roles; do shift; refresh_unit "$role" "$1"; done
  replace
  systemctl daemon-reload
  echo "time=$(date -u +%FT%T.%NZ)"
  # Restarted together, the agent would stay stopped until the master has stopped, which can take several seconds.
  for role in $roles; do systemctl restart "trierarch-$role.service"; done
  processes
}

finish() { rm -f $unfinished; }
log() { journalctl --unit 'trierarch-*' --lines 10 --output cat | sed 's/^/line=/'; }

"$action" "$@"
