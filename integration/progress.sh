# Functions that estimate how long the first build takes on this machine, and report its progress.
# ./trierarch sources this file, after prepare.sh.
# shellcheck shell=bash

# The CPU time of the first build, as a multiple of that of `sample_millis`.
PROGRAM_SAMPLES=3000 ROCKSDB_SAMPLES=600
QUICK_PROGRAM_SAMPLES=1300 QUICK_ROCKSDB_SAMPLES=200
# The build cannot keep more cores than this busy, because the largest crates depend on each other.
USEFUL_CORES=5
PROGRESS_SECONDS=30

# Prints the CPU time in which this machine compiles a small program.
sample_millis() {
  local TIMEFORMAT='%3U' seconds work
  work=$(mktemp -d)
  seconds=$({ time rustc - --edition=2024 -O -Ccodegen-units=1 --emit=obj --out-dir "$work" 2>/dev/null <<<'fn main() {
    let mut words: Vec<String> = std::env::args().collect();
    words.sort();
    println!("{:?}", std::collections::BTreeMap::from_iter(words.iter().zip(0..)));
  }'; } 2>&1)
  rm -rf "$work"
  echo $((10#${seconds//[.,]/} + 1))
}

# Prints the CPU time of this process group and of the children that it has waited for. See proc_pid_stat(5).
group_millis() {
  cat /proc/$$/stat /proc/[0-9]*/stat 2>/dev/null |
    awk '{ sub(/.*\) /, "") } NR == 1 { group = $3 } NR > 1 && $3 == group { ticks += $12 + $13 + $14 + $15 }
      END { printf "%d\n", 10 * ticks }'
}

minutes() { if [ "$1" -lt 90 ]; then echo 'a minute'; else echo "$((($1 + 30) / 60)) minutes"; fi; }

# progress_text USED_MILLIS EXPECTED_MILLIS ELAPSED_SECONDS
progress_text() {
  if [ $((100 * $1)) -ge $((97 * $2)) ]; then
    echo 'the build is almost done'
  elif [ $((10 * $1)) -lt "$2" ]; then
    # Downloads can take most of the time so far, so the speed is not known yet.
    echo "about $((100 * $1 / $2)) % of the build is done"
  else
    echo "about $((100 * $1 / $2)) % of the build is done, and about $(minutes $(($3 * ($2 - $1) / ($1 + 1)))) to go"
  fi
}

# build_samples PROFILE: prints the CPU time of the first build, as a multiple of that of `sample_millis`.
build_samples() {
  local program=$PROGRAM_SAMPLES rocksdb=$ROCKSDB_SAMPLES level=${ROCKSDB_LEVEL:-}
  [ "$1" != quick ] || program=$QUICK_PROGRAM_SAMPLES rocksdb=$QUICK_ROCKSDB_SAMPLES level=${level:--O0}
  if [ -n "${ROCKSDB_LIB_DIR:-}" ] || [ -e "$(ROCKSDB_LEVEL=$level raft/rocksdb.sh path)" ]; then rocksdb=0; fi
  echo $((program + rocksdb))
}

# build_seconds PROFILE SAMPLE_MILLIS: prints the expected duration of the first build.
build_seconds() {
  local cores
  cores=$(nproc)
  echo $(($(build_samples "$1") * $2 / 1000 / (cores < USEFUL_CORES ? cores : USEFUL_CORES)))
}

# start_progress PROFILE: prints the estimate, and reports the progress in the background until `stop_progress` is called.
start_progress() {
  local sample expected before
  sample=$(sample_millis) expected=$(($(build_samples "$1") * sample)) before=$(group_millis)
  say "building the program for the first time, which takes about $(minutes "$(build_seconds "$1" "$sample")") on this machine"
  # The loop ends when the pipe is closed, so also when the script is killed.
  exec {progress_pipe}> >(
    SECONDS=0
    while read -rt $PROGRESS_SECONDS || [ $? -gt 128 ]; do
      say "$(progress_text $(($(group_millis) - before)) "$expected" $SECONDS)"
    done
  )
}

stop_progress() { [ -z "${progress_pipe:-}" ] || exec {progress_pipe}>&-; }
