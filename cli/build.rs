//! Has the linker put the functions that an idle master and agent run side by side. They are a small part of the program; scattered over it, they
//! would keep most of it in memory.
//!
//! `idle-functions.txt` has their names without the hashes, which differ between builds. A name that is no more costs nothing, and a function that
//! is missing only memory. `integration/benches/idle PROGRAM SECONDS --functions` writes the list anew.

use std::fmt::Write as _;
use std::path::PathBuf;

fn main() -> std::io::Result<()> {
    println!("cargo::rerun-if-changed=idle-functions.txt");
    if std::env::var("PROFILE").is_ok_and(|profile| profile != "release") {
        return Ok(());
    }
    let mut script = "SECTIONS { .text.idle : { *(\n".to_owned();
    for name in std::fs::read_to_string("idle-functions.txt")?.lines() {
        let _infallible = writeln!(script, ".text.{name}* .text.unlikely.{name}*");
    }
    script.push_str(") } } INSERT BEFORE .text;\n");
    let path = PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo sets it")).join("idle.ld");
    std::fs::write(&path, script)?;
    println!("cargo::rustc-link-arg-bins=-Wl,-T,{}", path.display());
    Ok(())
}
