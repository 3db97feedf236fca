//! Provides RocksDB's library through `rocksdb.sh`, which builds it several times faster than librocksdb-sys does, and
//! only once for all build directories. Cargo compiles other crates meanwhile.

use std::env;
use std::error::Error;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

/// The value of `ROCKSDB_LIB_DIR` in `.cargo/config.toml`, which keeps librocksdb-sys from compiling the library. Any
/// other value names the user's own library.
const PLACEHOLDER: &str = "/dev/null/see-raft-build-rs";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo::rerun-if-env-changed=ROCKSDB_COMPILE");
    let is_compiled_by_crate =
        env::var("ROCKSDB_COMPILE").is_ok_and(|value| value == "1" || value.eq_ignore_ascii_case("true"));
    if is_compiled_by_crate || env::var("ROCKSDB_LIB_DIR").as_deref() != Ok(PLACEHOLDER) {
        return Ok(());
    }

    println!("cargo::rerun-if-env-changed=ROCKSDB_LEVEL");
    println!("cargo::rerun-if-changed=rocksdb.sh");
    println!("cargo::rerun-if-changed=../Cargo.lock");
    let mut script = Command::new("bash");
    script.args(["rocksdb.sh", "build"]).stderr(Stdio::inherit());
    script.env("ROCKSDB_MACHINE", env::var("CARGO_CFG_TARGET_ARCH")?);
    if env::var("OPT_LEVEL")? == "0" && env::var_os("ROCKSDB_LEVEL").is_none() {
        script.env("ROCKSDB_LEVEL", "-O0");
    }
    let output = script.output()?;
    if !output.status.success() {
        return Err("raft/rocksdb.sh failed. With ROCKSDB_COMPILE=1, librocksdb-sys builds RocksDB instead.".into());
    }

    // The copy keeps this build directory usable if the cache is deleted.
    let directory = env::var("OUT_DIR")?;
    let library = String::from_utf8(output.stdout)?;
    fs::copy(library.trim_end(), Path::new(&directory).join("librocksdb.a"))?;
    println!("cargo::rustc-link-search=native={directory}");
    Ok(())
}
