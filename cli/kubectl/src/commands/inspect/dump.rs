//! `cluster-info dump`: writes the nodes, and the workloads, events and logs of some namespaces.

use std::fs::{DirBuilder, File};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use anyhow::{Context as _, ensure};
use futures::StreamExt as _;
use serde_json::Value;
use trierarch_api::json::at;
use trierarch_client::Request;
use trierarch_console::output::{emit_bytes, line};
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::path_segment::{Name, check_namespace};
use trierarch_session::{Session, escape};

use crate::print::printer::items;
use crate::print::{OutputArgs, Printer};

/// The API prefix and file name of each collection besides pods. The plural is the file name without hyphens.
const COLLECTIONS: [(&str, &str); 6] = [
    ("api", "events"),
    ("api", "replication-controllers"),
    ("api", "services"),
    ("apis/apps", "daemonsets"),
    ("apis/apps", "deployments"),
    ("apis/apps", "replicasets"),
];

/// Arguments of `cluster-info dump`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Directory to write one file per list and pod to; without it, or with -, everything goes to standard output
    #[arg(long, value_name = "DIR")]
    output_directory: Option<String>,
    /// Comma-separated namespaces to dump [default: kube-system and the current namespace]
    #[arg(long, value_delimiter = ',')]
    namespaces: Vec<String>,
    /// Dump every namespace
    #[arg(short = 'A', long, bool_flag(false))]
    all_namespaces: bool,
    /// Has no effect, as in the real kubectl: a dump does not wait for pods
    #[arg(long = "pod-running-timeout", value_name = "DURATION")]
    _pod_running_timeout: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

struct Dump<'a> {
    session: &'a Session,
    directory: Option<&'a str>,
    printer: Printer,
    show_managed_fields: bool,
}

/// A file of the dump, or else standard output.
struct Destination(Option<File>);

/// Runs `kubectl cluster-info dump`.
///
/// # Errors
/// Returns an error if a list cannot be fetched or a file cannot be written. The error of a log is part of the dump.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    ensure!(!args.output.is_wide(), "a dump has no tables: use -o json or -o yaml");
    let dump = Dump {
        session,
        directory: args
            .output_directory
            .as_deref()
            .filter(|name| !matches!(*name, "" | "-")),
        printer: args.output.printer()?.unwrap_or(Printer::Json),
        show_managed_fields: args.output.show_managed_fields,
    };

    let mut namespaces = args.namespaces;
    if args.all_namespaces {
        let list = session.get("/api/v1/namespaces").await?;
        namespaces = items(&list)
            .into_iter()
            .map(|item| at(item, "/metadata/name").to_owned())
            .collect();
    } else if namespaces.is_empty() {
        namespaces = vec!["kube-system".to_owned(), session.namespace.clone()];
    }
    namespaces.dedup();

    dump.list("/api/v1/nodes", "nodes").await?;
    for namespace in &namespaces {
        Box::pin(dump.namespace(namespace)).await?;
    }
    dump.directory
        .map_or(Ok(()), |name| line(format!("Cluster info dumped to {name}")))
}

impl Dump<'_> {
    async fn namespace(&self, namespace: &str) -> anyhow::Result<()> {
        // The names of namespaces and pods become directories, which must stay inside the dump.
        check_namespace(namespace)?;
        for (prefix, file) in COLLECTIONS {
            let path = format!("/{prefix}/v1/namespaces/{namespace}/{}", file.replace('-', ""));
            self.list(&path, &format!("{namespace}/{file}")).await?;
        }

        let collection = format!("/api/v1/namespaces/{namespace}/pods");
        let pods = self.list(&collection, &format!("{namespace}/pods")).await?;
        for pod in items(&pods) {
            let name = Name::of(pod)?;
            let mut out = self.open(&format!("{namespace}/{name}/logs.txt"))?;
            let lists = [&pod["spec"]["initContainers"], &pod["spec"]["containers"]];
            for container in lists.into_iter().filter_map(Value::as_array).flatten() {
                let container = at(container, "/name");
                let title = format!("logs for container {container} of pod {namespace}/{name}");
                let path = format!("{collection}/{}/log?container={}", escape(&name), escape(container));

                out.append(format!("==== START {title} ====\n"))?;
                if let Err(error) = self.copy_log(&path, &mut out).await {
                    out.append(format!("Request log error: {error:#}\n"))?;
                }
                out.append(format!("==== END {title} ====\n"))?;
            }
        }
        Ok(())
    }

    /// Writes a list, and returns it.
    async fn list(&self, path: &str, file: &str) -> anyhow::Result<Value> {
        let list = self.session.get(path).await?;
        let (extension, separator) = match self.printer {
            Printer::Json => ("json", ""),
            Printer::Yaml => ("yaml", "---\n"),
            _ => ("txt", ""),
        };

        let mut out = self.open(&format!("{file}.{extension}"))?;
        out.append(separator)?;
        out.append(self.printer.text(&list, self.show_managed_fields, true)?)?;
        Ok(list)
    }

    async fn copy_log(&self, path: &str, out: &mut Destination) -> anyhow::Result<()> {
        let mut request = Request::get(path);
        request.timeout = self.session.request_timeout();

        let mut log = self.session.stream(request).await?;
        while let Some(chunk) = log.next().await {
            out.append(chunk?)?;
        }
        Ok(())
    }

    /// Creates a file that only its owner can read, because logs may contain secrets.
    fn open(&self, name: &str) -> anyhow::Result<Destination> {
        let Some(directory) = self.directory.map(Path::new) else {
            return Ok(Destination(None));
        };

        let path = directory.join(name);
        let file = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(path.parent().unwrap_or(directory))
            .and_then(|()| {
                File::options()
                    .write(true)
                    .create(true)
                    .truncate(true)
                    .mode(0o600)
                    .open(&path)
            })
            .with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Destination(Some(file)))
    }
}

impl Destination {
    fn append(&mut self, bytes: impl AsRef<[u8]>) -> anyhow::Result<()> {
        match &mut self.0 {
            Some(file) => file.write_all(bytes.as_ref()).context("cannot write the dump"),
            None => emit_bytes(bytes.as_ref()),
        }
    }
}
