#!/usr/bin/env bash
# Builds librocksdb.a once per machine, outside any target directory, and prints the settings that make cargo use it.
#
#   eval "$(raft/rocksdb.sh env)"    build it if it is missing, then print ROCKSDB_LIB_DIR and ROCKSDB_STATIC
#   raft/rocksdb.sh path             where the archive is, or will be
#
# A plain `cargo build` works without this script and takes about 15 minutes for RocksDB alone on two cores. Here the crate's own
# vendored sources are compiled as a few unity builds (one translation unit that includes many files), which spends the time on code
# instead of on reading the same headers 342 times. The defines are those of librocksdb-sys' build.rs for Linux.
#
# Settings: CXX, TRIERARCH_CACHE.
set -euo pipefail
shopt -s extglob
cd "$(dirname "${BASH_SOURCE[0]}")/.."

crate_version() { awk -v name="\"$1\"" '$1 == "name" {hit = ($3 == name)} $1 == "version" && hit {gsub(/"/, "", $3); print $3; exit}' Cargo.lock; }
die() { echo "rocksdb.sh: $*" >&2; exit 1; }

version=$(crate_version librocksdb-sys)
[ -n "$version" ] || die "Cargo.lock names no librocksdb-sys"
flags=(-std=c++20 -DNDEBUG -fPIC -fvisibility=hidden -ffunction-sections -fdata-sections -w
  -include cstdint -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DLZ4=1 -DOS_LINUX
  -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX -DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT
  -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT)
[ "$(uname -m)" != x86_64 ] || flags+=(-march=x86-64-v2)

# unit_of FILE: the translation unit that a source file goes into.
# `unused` is not compiled: the linker drops the C functions that lead there, and names the missing symbol if the store begins to call one.
# `cold` is compiled without optimisation: it runs when a database is opened, or belongs to an option that the store does not set.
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
# Of an inline function that several units hold, the linker keeps the first: `cold` comes last.
units=(db db_impl table base cold)

stamp=$(printf '%s\n' "$version" "${CXX:-}" "${flags[@]}" "$(declare -f unit_of)" | sha256sum | cut -c1-12)
archive_dir=${TRIERARCH_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/trierarch}/rocksdb-$version-$stamp

build() {
  local registry source lz4 file compiler=${CXX:-g++}
  cargo fetch --quiet
  registry=${CARGO_HOME:-$HOME/.cargo}/registry/src
  source=$(echo "$registry"/*/"librocksdb-sys-$version")
  lz4=$(echo "$registry"/*/"lz4-sys-$(crate_version lz4-sys)"/liblz4)
  [ -d "$source/rocksdb" ] || die "no sources of librocksdb-sys $version below $registry"
  [ -f "$lz4/lz4.h" ] || lz4=$lz4/lib
  [ -f "$lz4/lz4.h" ] || die "no lz4.h below $registry"
  work=$(mktemp -d); trap 'rm -rf "${work:-}"' EXIT
  # clang is the faster of the two, where it finds a C++ library that it can read
  if [ -z "${CXX:-}" ] && clang++ -std=c++20 -fsyntax-only -include chrono -include memory -x c++ /dev/null 2>/dev/null; then compiler=clang++; fi
  while read -r file; do
    echo "#include \"rocksdb/$file\"" >>"$work/$(unit_of "$file").cc"
  done < <(grep . "$source/rocksdb_lib_sources.txt")
  echo '#include "build_version.cc"' >>"$work/cold.cc"
  echo "rocksdb.sh: building RocksDB $version once for this machine (${#units[@]} units)" >&2
  printf '%s\n' "${units[@]/#/$work/}" |
    xargs -P "$(nproc)" -I{} sh -c '
      unit=$1; shift
      case $unit in */cold) level=-O0 ;; *) level=-O2 ;; esac
      GLIBC_TUNABLES=glibc.malloc.hugetlb=1 "$@" $level -c "$unit.cc" -o "$unit.o" || exit 255
      echo "rocksdb.sh: compiled ${unit##*/}" >&2' sh {} \
      "$compiler" "${flags[@]}" -I"$source" -I"$source/rocksdb/include" -I"$source/rocksdb" -I"$lz4"
  mkdir -p "$archive_dir"
  # one object, because the members of an archive are linked in the order in which they are needed
  (cd "$work" && ld -r -o rocksdb.o "${units[@]/%/.o}" && ar crs librocksdb.a rocksdb.o)
  mv "$work/librocksdb.a" "$archive_dir/librocksdb.a"
}

case ${1:-} in
  env)
    if [ ! -e "$archive_dir/librocksdb.a" ]; then
      mkdir -p "$(dirname "$archive_dir")"
      # one builder at a time; one that waited finds it done
      exec 9>"$archive_dir.lock"; flock 9
      [ -e "$archive_dir/librocksdb.a" ] || build 9>&-
    fi
    echo "export ROCKSDB_LIB_DIR='$archive_dir' ROCKSDB_STATIC=1" ;;
  path) echo "$archive_dir/librocksdb.a" ;;
  *) sed -n '2,6s/^# \{0,1\}//p' "${BASH_SOURCE[0]}"; exit 2 ;;
esac
