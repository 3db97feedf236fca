//! `create service clusterip|nodeport|loadbalancer|externalname`.

use anyhow::bail;
use serde_json::{Value, json};

use super::Common;

/// Arguments of `create service`.
#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(subcommand)]
    kind: Kind,
}

#[derive(clap::Subcommand, Debug)]
enum Kind {
    /// Create a ClusterIP Service, which has an IP address inside the cluster
    Clusterip {
        /// Name of the Service
        name: String,
        /// Ports, as PORT or PORT:TARGET (may be repeated)
        #[arg(long, value_delimiter = ',')]
        tcp: Vec<String>,
        /// Cluster IP of the Service; None creates a headless Service
        #[arg(long)]
        clusterip: Option<String>,
        #[command(flatten)]
        common: Common,
    },
    /// Create a NodePort Service, which opens a port on every node
    Nodeport {
        /// Name of the Service
        name: String,
        /// Ports, as PORT or PORT:TARGET (may be repeated)
        #[arg(long, value_delimiter = ',')]
        tcp: Vec<String>,
        /// Port to open on every node; 0 lets the server choose
        #[arg(long, default_value_t = 0)]
        node_port: u16,
        #[command(flatten)]
        common: Common,
    },
    /// Create a LoadBalancer Service, which has an external IP address
    Loadbalancer {
        /// Name of the Service
        name: String,
        /// Ports, as PORT or PORT:TARGET (may be repeated)
        #[arg(long, value_delimiter = ',')]
        tcp: Vec<String>,
        #[command(flatten)]
        common: Common,
    },
    /// Create an ExternalName Service, which is an alias for a DNS name
    Externalname {
        /// Name of the Service
        name: String,
        /// DNS name that the Service resolves to
        #[arg(long)]
        external_name: String,
        /// Ports, as PORT or PORT:TARGET (may be repeated)
        #[arg(long, value_delimiter = ',')]
        tcp: Vec<String>,
        #[command(flatten)]
        common: Common,
    },
}

/// Returns the flags shared by all `create` subcommands.
pub fn common(args: &Args) -> &Common {
    match &args.kind {
        Kind::Clusterip { common, .. }
        | Kind::Nodeport { common, .. }
        | Kind::Loadbalancer { common, .. }
        | Kind::Externalname { common, .. } => common,
    }
}

/// Builds the Service.
///
/// # Errors
/// Returns an error if the ports are invalid or missing.
pub fn object(args: &Args) -> anyhow::Result<Value> {
    match &args.kind {
        Kind::Clusterip {
            name, tcp, clusterip, ..
        } => {
            let headless = clusterip.as_deref() == Some("None");
            if tcp.is_empty() && !headless {
                bail!("at least one tcp port specifier must be provided");
            }
            let mut spec = json!({"type": "ClusterIP"});
            if let Some(address) = clusterip {
                spec["clusterIP"] = json!(address);
            }
            service(name, spec, tcp, 0)
        }
        Kind::Nodeport {
            name, tcp, node_port, ..
        } => {
            if tcp.is_empty() {
                bail!("at least one tcp port specifier must be provided");
            }
            service(name, json!({"type": "NodePort"}), tcp, *node_port)
        }
        Kind::Loadbalancer { name, tcp, .. } => {
            if tcp.is_empty() {
                bail!("at least one tcp port specifier must be provided");
            }
            service(name, json!({"type": "LoadBalancer"}), tcp, 0)
        }
        Kind::Externalname {
            name,
            external_name,
            tcp,
            ..
        } => service(
            name,
            json!({"type": "ExternalName", "externalName": external_name}),
            tcp,
            0,
        ),
    }
}

fn service(name: &str, mut spec: Value, tcp: &[String], node_port: u16) -> anyhow::Result<Value> {
    spec["selector"] = json!({"app": name});
    let ports: Vec<Value> = tcp
        .iter()
        .map(|text| port(text, node_port))
        .collect::<anyhow::Result<_>>()?;
    if !ports.is_empty() {
        spec["ports"] = json!(ports);
    }
    Ok(
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "labels": {"app": name}}, "spec": spec,
        "status": {"loadBalancer": {}}}),
    )
}

fn port(text: &str, node_port: u16) -> anyhow::Result<Value> {
    let (port, target) = text.split_once(':').unwrap_or((text, text));
    let Ok(number) = port.parse::<u16>() else {
        bail!("invalid port number: {port:?}")
    };
    anyhow::ensure!(
        !matches!(target, "" | "0"),
        "invalid target port in {text:?}: use a name or a number from 1 to 65535"
    );
    let target = target
        .parse::<u16>()
        .map_or_else(|_name| json!(target), |number| json!(number));
    let mut entry = json!({"name": text.replace(':', "-"), "port": number, "protocol": "TCP", "targetPort": target});
    if node_port > 0 {
        entry["nodePort"] = json!(node_port);
    }
    Ok(entry)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_names_are_derived_from_the_port_specifier() {
        assert_eq!(
            port("80:8080", 0).expect("a port"),
            json!({"name": "80-8080", "port": 80, "protocol": "TCP", "targetPort": 8080})
        );
        assert_eq!(port("80:web", 30000).expect("a port")["targetPort"], "web");
        assert!(port("x", 0).is_err());
    }
}
