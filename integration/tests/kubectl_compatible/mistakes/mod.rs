//! Compares what command lines with mistakes do to the objects. See `integration/recorded/kubectl/README.md`.

mod bench;
mod changes;
mod fixture;
mod generate;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write as _;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use serde_json::{Value, json};
use trierarch_integration::cluster::{binary, succeed};

use self::bench::Bench;
pub(crate) use self::fixture::SIGNING_REQUEST;
use self::generate::Grammar;

/// The seeds of the sample that CI replays.
const SAMPLE_SEEDS: &str = "0..250";
const ALL_SEEDS: &str = "0..1500";

#[derive(Parser)]
struct Options {
    /// Replay the sample, compare with the real kubectl, or record the sample again
    #[arg(long, value_parser = ["replay", "compare", "record"])]
    mistakes: String,
    /// Seeds of the command lines, as FIRST..END
    #[arg(long)]
    seeds: Option<String>,
    /// Kubeconfig of a fresh, disposable kube-apiserver: the command lines delete objects in all namespaces
    #[arg(long)]
    kubeconfig: Option<PathBuf>,
    /// File that keeps the real kubectl's results between runs
    #[arg(long, default_value = "/dev/null")]
    cache: PathBuf,
}

/// Handles `--mistakes`.
pub(crate) fn main() -> Result<()> {
    let options = Options::parse();
    if options.mistakes == "replay" {
        return replay();
    }
    block_on(compare_with_upstream(options))
}

/// Runs the recorded sample with our kubectl against `trierarch envtest`.
pub(crate) fn replay() -> Result<()> {
    block_on(async {
        let folder = tempfile::tempdir()?;
        let (processes, url) = start_envtest(folder.path())?;
        let mut bench = Bench::new(&url, "admin", &fs::read_to_string(data_path("files.txt"))?).await?;

        compare(&mut bench, &read_records(&data_path("sample.jsonl"))?).await?;
        check_dry_deletions(&mut bench).await?;
        check_failed_replacements(&mut bench).await?;
        for mut process in processes {
            process.kill().await?;
        }
        Ok(())
    })
}

/// Checks the requests of dry runs. kube-apiserver ignores the query of a deletion that has a body, but our server
/// reads both, so its objects cannot show this mistake.
async fn check_dry_deletions(bench: &mut Bench) -> Result<()> {
    let drain = "drain one --force --delete-emptydir-data --disable-eviction";
    for line in [
        "delete secret web",
        "delete pods --all --now",
        "delete -f secrets.yaml",
        drain,
    ] {
        let (_, log) = bench.run(&binary()?, &format!("{line} --dry-run=server -v=8")).await?;
        let log: Vec<&str> = log.lines().collect();
        let deletions: Vec<_> = log
            .windows(2)
            .filter(|pair| pair[1].contains(r#""Response" verb="DELETE""#))
            .collect();

        ensure!(!deletions.is_empty(), "kubectl {line} sent no deletion");
        for deletion in deletions {
            let body: Value = deletion[0].trim_start_matches("Request Body: ").parse()?;
            ensure!(
                body["dryRun"] == json!(["All"]),
                "Kubernetes would really delete: {deletion:?}"
            );
        }
    }
    Ok(())
}

/// Checks that a forced replacement that fails leaves the object, also where the real kubectl loses it.
async fn check_failed_replacements(bench: &mut Bench) -> Result<()> {
    for line in [
        "apply --force -f invalid.yaml",
        "replace --force -f invalid.yaml",
        "replace --force -f secrets.yaml -f invalid.yaml",
    ] {
        let (record, _) = bench.run(&binary()?, line).await?;
        ensure!(record["code"] == 1 && record["objects"] == json!({}), "{record}");
    }

    // The check leaves out the node port that the old Service holds, so only the creation fails.
    let (record, stderr) = bench.run(&binary()?, "replace --force -f port-twice.yaml").await?;
    let restored = json!({"/api/v1/namespaces/shop/services/web": {"recreated": null}});
    ensure!(
        record["code"] == 1 && record["objects"] == restored,
        "{record}: {stderr}"
    );
    Ok(())
}

async fn compare_with_upstream(options: Options) -> Result<()> {
    let writes_sample = options.mistakes == "record";
    let default_seeds = if writes_sample { SAMPLE_SEEDS } else { ALL_SEEDS };
    let lines = command_lines(options.seeds.as_deref().unwrap_or(default_seeds))?;

    let kubeconfig = trierarch_client::kubeconfig::load(&[options.kubeconfig.context("--kubeconfig is missing")?])?;
    let server = &kubeconfig
        .clusters
        .first()
        .context("the kubeconfig has no cluster")?
        .cluster
        .server;
    let token = kubeconfig
        .users
        .first()
        .and_then(|entry| entry.user.token.as_ref())
        .context("the kubeconfig has no token")?;
    let mut bench = Bench::new(server, token, &fs::read_to_string(data_path("files.txt"))?).await?;

    let real = crate::real_client();
    let mut cache = fs::OpenOptions::new().create(true).append(true).open(&options.cache)?;
    let cached = read_records(&options.cache)?;
    let mut records = Vec::new();
    for line in lines {
        if let Some(record) = cached.iter().find(|record| record["arguments"] == line) {
            records.push(record.clone());
            continue;
        }
        let (record, _) = bench.run(&real, &line).await?;
        cache.write_all(format!("{record}\n").as_bytes())?;
        records.push(record);
    }

    if writes_sample {
        let client: Value = succeed(Command::new(&real).args(["version", "--client", "-o", "json"]))?.parse()?;
        let server: Value = bench.client.get("/version").await?;
        let versions = format!(
            "# kubectl {}, kube-apiserver {}\n",
            client["clientVersion"]["gitVersion"], server["gitVersion"]
        );
        let text: String = records.iter().map(|record| format!("{record}\n")).collect();
        fs::write(data_path("sample.jsonl"), versions + &text)?;
    }
    compare(&mut bench, &records).await
}

/// Runs the command line of each record with our kubectl, and fails if a result differs in an unintended way.
async fn compare(bench: &mut Bench, records: &[Value]) -> Result<()> {
    ensure!(!records.is_empty(), "there are no command lines to compare");
    let intended = read_lines(&data_path("intended.txt"))?;
    let program = binary()?;

    let mut counts = BTreeMap::<_, usize>::new();
    for real in records {
        let (ours, stderr) = bench
            .run(
                &program,
                real["arguments"].as_str().context("a record has no arguments")?,
            )
            .await?;
        match verdict::judge(real, &ours, &stderr, &intended) {
            Ok(verdict) => *counts.entry(verdict).or_default() += 1,
            Err(difference) => println!("{difference}"),
        }
    }

    for (verdict, count) in &counts {
        println!("{count:9} {verdict}");
    }
    let failed = records.len() - counts.values().sum::<usize>();
    ensure!(failed == 0, "{failed} of {} command lines differ", records.len());
    Ok(())
}

/// Returns the fixed command lines and those of a range of seeds, without duplicates.
fn command_lines(seeds: &str) -> Result<Vec<String>> {
    let (first, end) = seeds.split_once("..").context("--seeds must be FIRST..END")?;
    let rules = read_lines(&data_path("grammar.txt"))?;
    let grammar = Grammar::parse(&rules)?;

    let mut lines = read_lines(&data_path("lines.txt"))?;
    for seed in first.parse()?..end.parse()? {
        lines.push(grammar.line(seed)?);
    }
    let mut seen = BTreeSet::new();
    lines.retain(|line| seen.insert(line.clone()));
    Ok(lines)
}

/// Starts our API server without controllers, and returns its processes and its URL.
fn start_envtest(folder: &Path) -> Result<([tokio::process::Child; 2], String)> {
    let assets = folder.join("assets");
    succeed(Command::new(binary()?).args(["envtest", "--dir"]).arg(&assets))?;
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    fs::write(folder.join("apiserver.crt"), identity.cert.pem())?;
    fs::write(folder.join("apiserver.key"), identity.signing_key.serialize_pem())?;
    fs::write(folder.join("tokens"), "admin,admin,admin,system:masters\n")?;

    let store = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let etcd = tokio::process::Command::new(assets.join("etcd"))
        .arg(format!("--listen-client-urls=http://{store}"))
        .arg("--data-dir")
        .arg(folder.join("etcd"))
        .kill_on_drop(true)
        .spawn()?;
    trierarch_integration::wait::until("etcd listens", std::time::Duration::from_secs(60), || {
        Ok(std::net::TcpStream::connect(store)?)
    })?;

    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let server = tokio::process::Command::new(assets.join("kube-apiserver"))
        .args([
            "--bind-address=127.0.0.1",
            "--token-auth-file=tokens",
            "--authorization-mode=RBAC",
        ])
        .args(["--service-cluster-ip-range=10.96.0.0/16", "--allow-privileged=true"])
        .arg(format!("--cert-dir={}", folder.display()))
        .arg(format!("--secure-port={}", address.port()))
        .arg(format!("--etcd-servers=http://{store}"))
        .current_dir(folder)
        .env("TMPDIR", folder)
        .kill_on_drop(true)
        .spawn()?;
    Ok(([server, etcd], format!("https://{address}")))
}

fn data_path(name: &str) -> PathBuf {
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    Path::new(&package).join("recorded/kubectl").join(name)
}

/// Returns the lines of a file that are neither empty nor comments.
fn read_lines(path: &Path) -> Result<Vec<String>> {
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(text
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(str::to_owned)
        .collect())
}

fn read_records(path: &Path) -> Result<Vec<Value>> {
    read_lines(path)?.iter().map(|line| Ok(line.parse()?)).collect()
}

fn block_on(work: impl Future<Output = Result<()>>) -> Result<()> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(work)
}
