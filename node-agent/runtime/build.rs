//! Compiles the shim, a small static executable that is embedded in the agent.

use std::path::PathBuf;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=shim");
    let out = PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo sets it")).join("shim");
    let target = std::env::var("TARGET").expect("cargo sets it");
    let compile = |link_statically: bool| {
        let mut rustc = Command::new(std::env::var_os("RUSTC").expect("cargo sets it"));
        rustc.args([
            "--edition",
            "2024",
            "--crate-name",
            "trierarch_shim",
            "--crate-type",
            "bin",
            "--target",
            &target,
        ]);
        rustc.args([
            "-Copt-level=s",
            "-Cpanic=abort",
            "-Ccodegen-units=1",
            "-Clto=fat",
            "-Cstrip=symbols",
        ]);
        // Cargo sets this if the target has a linker of its own, as in a cross build.
        if let Ok(linker) = std::env::var("RUSTC_LINKER") {
            rustc.arg(format!("-Clinker={linker}"));
        }
        if link_statically {
            // A fixed load address needs no relocations, so all shim processes share the executable's pages.
            rustc.args(["-Ctarget-feature=+crt-static", "-Crelocation-model=static"]);
        }
        rustc
            .arg("shim/main.rs")
            .arg("-o")
            .arg(&out)
            .output()
            .expect("rustc runs, it compiled this script")
    };
    let mut output = compile(true);
    if !output.status.success() {
        println!("cargo::warning=no static C library was found: the shim is linked dynamically and needs more memory");
        output = compile(false);
    }
    assert!(
        output.status.success(),
        "the shim does not compile:\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
}
