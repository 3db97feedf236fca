#!/usr/bin/env bash
# Builds librocksdb.a once per machine, outside any target directory. Cargo calls this script through raft/build.rs.
#
#   raft/rocksdb.sh build            build the library if it is missing, and print its path
#   eval "$(raft/rocksdb.sh env)"    build the library if it is missing, then set ROCKSDB_LIB_DIR and ROCKSDB_STATIC
#   raft/rocksdb.sh path             print the path of the library, whether or not it has been built
#
# The build script of librocksdb-sys takes about 15 minutes on two cores, in each target directory. This
# script compiles the crate's vendored sources as a few unity builds (translation units that each include many files),
# which avoids parsing the same headers 342 times. The defines are those of librocksdb-sys' build.rs for Linux.
#
# Environment:
#   CXX              C++ compiler (default: clang++ if it works, otherwise g++)
#   ROCKSDB_MACHINE  processor to build for, as `uname -m` names it (default: this machine's)
#   ROCKSDB_LEVEL    optimisation option (default: -O2)
#   TRIERARCH_CACHE  cache directory for the library (default: ~/.cache/trierarch)
set -euo pipefail
shopt -s extglob
cd "$(dirname "${BASH_SOURCE[0]}")/.."

crate_version() { awk -v name="\"$1\"" '$1 == "name" {hit = ($3 == name)} $1 == "version" && hit {gsub(/"/, "", $3); print $3; exit}' Cargo.lock; }
die() { echo "rocksdb.sh: $*" >&2; exit 1; }

version=$(crate_version librocksdb-sys)
[ -n "$version" ] || die "cannot find librocksdb-sys in Cargo.lock"
flags=(-std=c++20 -DNDEBUG -fPIC -fvisibility=hidden -ffunction-sections -fdata-sections -w
  -include cstdint -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DLZ4=1 -DOS_LINUX
  -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX -DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT
  -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT)
machine=${ROCKSDB_MACHINE:-$(uname -m)}
case $machine in
  x86_64) flags+=(-march=x86-64-v2) ;;
  aarch64) flags+=(-march=armv8-a) ;; # a Raspberry Pi 4 has neither the LSE nor the cryptography extension
esac
cross=; [ "$machine" = "$(uname -m)" ] || cross=$machine-linux-gnu-

# unit_of FILE: prints the translation unit that a source file belongs to. Two units are special:
# - `unused` is not compiled. The linker drops the C API functions that refer to it. If the store starts to call one of
#   them, the linker reports the missing symbol.
# - `cold` is compiled without optimisation. Its code runs only when a database is opened, or belongs to options that
#   the store does not set.
unit_of() {
  case $1 in
    util/build_version.cc | tools/* | test_util/transaction* | utilities/fault_injection* | utilities/transactions/[!s]*) echo unused ;;
    utilities/@(backup|blob_db|persistent_cache|simulator_cache|secondary_index|sorted_run_builder|option_change_migration)/*) echo unused ;;
    utilities/* | options/* | trace_replay/* | test_util/* | db/wide/* | table/@(adaptive|cuckoo|plain)/*) echo cold ;;
    db/@(repair|experimental|external_sst_file_ingestion_job|import_column_family_job|forward_iterator|transaction_log_impl).cc) echo cold ;;
    db/db_impl/@(compacted_db_impl|db_impl_follower|db_impl_secondary).cc | db/compaction/*@(_universal|_fifo|_service_job).cc) echo cold ;;
    env/@(mock_env|env_encryption|env_chroot|fs_remap|fs_on_demand|file_system_tracer).cc | table/sst_file_*) echo cold ;;
    db/*/*) echo db_impl ;;
    db/*) echo db ;;
    table/*) echo table ;;
    *) echo base ;;
  esac
}
# The linker keeps the first copy of an inline function that several units contain, so the unoptimised `cold` is last.
units=(db db_impl table base cold)

stamp=$(printf '%s\n' "$version" "${CXX:-}${ROCKSDB_LEVEL:-}" "${flags[@]}" "$(declare -f unit_of)" | sha256sum | cut -c1-12)
archive_dir=${TRIERARCH_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/trierarch}/rocksdb-$version-$stamp

# source_of CRATE: prints the directory of a crate. Cargo is asked only if the crate is vendored or not downloaded yet.
source_of() {
  compgen -G "${CARGO_HOME:-$HOME/.cargo}/registry/src/*/$1-$(crate_version "$1")" | sed -n 1p ||
    "${CARGO:-cargo}" metadata --quiet --format-version=1 | sed -n "s|.*\"\([^\"]*/$1[^/\"]*\)/Cargo.toml\".*|\1|p"
}

# Prints how many units are compiled at a time. Each needs up to 2 GiB, and cargo's other jobs need memory too.
parallel_units() {
  awk -v cores="${NUM_JOBS:-$(nproc)}" '$1 == "MemTotal:" {
    fitting = int($2 / 3145728); print (fitting < 1 ? 1 : (fitting < cores ? fitting : cores)) }' /proc/meminfo
}

build() {
  local source lz4 file compiler=("${CXX:-${cross}g++}") clang=(clang++ ${cross:+"--target=${cross%-}"})
  source=$(source_of librocksdb-sys)
  lz4=$(source_of lz4-sys)/liblz4
  [ -d "$source/rocksdb" ] || die "cannot find the sources of librocksdb-sys $version"
  [ -f "$lz4/lz4.h" ] || lz4=$lz4/lib
  [ -f "$lz4/lz4.h" ] || die "cannot find lz4.h in the sources of lz4-sys"
  work=$(mktemp -d); trap 'rm -rf "${work:-}"' EXIT
  # Prefer clang, which compiles faster than g++, if it can parse the installed C++ standard library.
  if [ -z "${CXX:-}" ] && "${clang[@]}" -std=c++20 -fsyntax-only -include chrono -include memory -x c++ /dev/null 2>/dev/null; then compiler=("${clang[@]}"); fi
  while read -r file; do
    echo "#include \"rocksdb/$file\"" >>"$work/$(unit_of "$file").cc"
  done < <(grep . "$source/rocksdb_lib_sources.txt")
  echo '#include "build_version.cc"' >>"$work/cold.cc"
  echo "rocksdb.sh: building RocksDB $version once for this machine (${#units[@]} units)" >&2
  printf '%s\n' "${units[@]/#/$work/}" |
    xargs -P "$(parallel_units)" -I{} sh -c '
      unit=$1; shift
      case $unit in */cold) level=-O0 ;; *) level=${ROCKSDB_LEVEL:--O2} ;; esac
      GLIBC_TUNABLES=glibc.malloc.hugetlb=1 "$@" $level -c "$unit.cc" -o "$unit.o" || exit 255
      echo "rocksdb.sh: compiled ${unit##*/}" >&2' sh {} \
      "${compiler[@]}" "${flags[@]}" -I"$source" -I"$source/rocksdb/include" -I"$source/rocksdb" -I"$lz4"
  mkdir -p "$archive_dir"
  # Merge the units into one object to preserve their order. The linker would load archive members as it needs them.
  (cd "$work" && "${cross}ld" -r -o rocksdb.o "${units[@]/%/.o}" && "${cross}ar" crs librocksdb.a rocksdb.o)
  # A move between file systems is a copy, which may be interrupted.
  mv "$work/librocksdb.a" "$archive_dir/partial"
  mv "$archive_dir/partial" "$archive_dir/librocksdb.a"
}

build_if_missing() {
  [ ! -e "$archive_dir/librocksdb.a" ] || return 0
  mkdir -p "$(dirname "$archive_dir")"
  # Only one process builds at a time. A process that waited for the lock finds the library already built.
  exec 9>"$archive_dir.lock"; flock 9
  [ -e "$archive_dir/librocksdb.a" ] || build 9>&-
}

case ${1:-} in
  build) build_if_missing; echo "$archive_dir/librocksdb.a" ;;
  env) build_if_missing; echo "export ROCKSDB_LIB_DIR='$archive_dir' ROCKSDB_STATIC=1" ;;
  path) echo "$archive_dir/librocksdb.a" ;;
  *) sed -n '2,6s/^# \{0,1\}//p' "${BASH_SOURCE[0]}"; exit 2 ;;
esac
