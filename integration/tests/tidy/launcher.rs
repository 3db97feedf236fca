//! Checks the decisions of `./trierarch` and of the scripts around it, without building the program.

use std::process::Command;

use crate::root;

/// Replaces cargo with a script that "builds" a program which prints its profile and its working directory. `nproc`
/// reports `$CORES`, and compiling the sample of the estimate takes no time unless `$SLOW` is set.
const SETUP: &str = r##"
    mkdir bin
    stand_in() { printf '#!/usr/bin/env bash\n%s\n' "$2" >"bin/$1"; chmod +x "bin/$1"; }
    stand_in cargo '[[ $* =~ --profile\ ([a-z]+) ]] || exit 1
        program=$CARGO_TARGET_DIR/${BASH_REMATCH[1]}/trierarch
        printf "#!/bin/sh\necho ran ${BASH_REMATCH[1]} in \$PWD" | install -D /dev/stdin "$program"'
    stand_in rustc 'case $1 in
          --version) echo rustc 99.0.0 ;;
          --print) echo host ;;
          *) while [ -n "${SLOW:-}" ] && read -ra stat </proc/$$/stat && [ "${stat[13]}" -lt 30 ]; do :; done ;;
        esac'
    stand_in rustup 'exit 1'
    stand_in nproc 'echo "${CORES:-1}"'
    export PATH=$PWD/bin:$PATH HOME=$PWD CARGO_TARGET_DIR=$PWD/target
    unset TRIERARCH_PROFILE
"##;

/// Runs a script in an empty directory. Each of its commands must succeed.
#[track_caller]
fn check(script: &str) {
    let work = tempfile::tempdir().expect("the temporary directory is writable");
    let output = Command::new("bash")
        .args(["-euxc", script])
        .env("ROOT", root())
        .current_dir(work.path())
        .output()
        .expect("bash starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[track_caller]
fn check_launcher(script: &str) {
    check(&[SETUP, script].concat());
}

#[test]
fn a_slow_machine_gets_the_quick_build_until_a_server_needs_the_optimised_one() {
    check_launcher(
        r#"
        export SLOW=1
        [[ $("$ROOT/trierarch" --version 2>&1) = *TRIERARCH_PROFILE=release*"ran quick in $PWD"* ]]
        [[ $("$ROOT/trierarch" server --help 2>&1) = "ran quick in $PWD" ]]
        [[ $("$ROOT/trierarch" server --init) = "ran release in $PWD" ]]
        [[ $("$ROOT/trierarch" --version) = "ran release in $PWD" ]]
        [[ $(TRIERARCH_PROFILE=quick "$ROOT/trierarch" --version) = "ran quick in $PWD" ]]
        "#,
    );
}

#[test]
fn a_fast_machine_gets_the_optimised_build_also_through_a_link() {
    check_launcher(r#"ln -s "$ROOT/trierarch" link; [[ $(CORES=8 ./link --version) = "ran release in $PWD" ]]"#);
}

#[test]
fn what_the_machine_cannot_do_is_reported_before_the_build() {
    check_launcher(
        r#"
        stand_in unshare 'exit 1'
        [[ $("$ROOT/trierarch" up 2>&1) = *'pods cannot run here'*'up --simulate'*'building the program'* ]]
        stand_in uname 'echo Darwin'
        [[ $("$ROOT/trierarch" up 2>&1) = 'trierarch: Trierarch needs Linux'*Windows ]]
        "#,
    );
}

#[test]
fn libclang_is_tried_and_packages_are_named_for_each_distribution() {
    check(
        r#"
        . "$ROOT/integration/prepare.sh"
        can_use_libclang
        touch libclang.so
        export LIBCLANG_PATH=$PWD CXX=no-such-program
        if CXX= can_use_libclang; then exit 1; fi

        id() { echo 1000; }
        package_manager() { echo "$chosen"; }
        advice() { set +x; chosen=$1; prepare_compilers no-such-program:uidmap 2>&1; }
        [[ $(advice apt-get) = *'sudo apt-get install g++ clang libclang-dev uidmap' ]]
        [[ $(advice dnf) = *'sudo dnf install gcc-c++ clang clang-devel shadow-utils' ]]
        [[ $(advice pacman) = *'sudo pacman -S --needed gcc clang shadow' ]]
        "#,
    );
}

/// The quick build has the features of all tests, and users run it.
#[test]
fn no_test_enables_the_planted_bugs() {
    check(
        r#"
        cd "$ROOT"
        [ "$(cargo tree --workspace --invert trierarch-raft --depth 0 --format '[{f}]')" = '[]' ]
        "#,
    );
}

#[test]
#[cfg_attr(not(full_tests), ignore = "needs the linters of integration/scripts")]
fn each_linter_finds_a_mistake_in_a_new_script() {
    check(
        r#"
        printf '#!/bin/sh\nrm $1\n' >shell
        printf '#!/usr/bin/env python3\nimport os\n\n\ndef untyped(a):\n    return a\n' >python
        printf 'package main\nimport "fmt"\nfunc main() { fmt.Printf("%%d", "a") }\n' >main.go
        if findings=$("$ROOT/integration/scripts" shell python main.go 2>&1); then exit 1; fi
        [[ $findings = *SC2086*F401*no-untyped-def*'wrong type'* ]]
        "#,
    );
}
