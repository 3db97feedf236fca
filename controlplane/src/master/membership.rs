//! Makes a starting master a member of its cluster.

use anyhow::{Context as _, bail};
use trierarch_client::token::Admits;
use trierarch_raft::Store;

use super::config::{Config, Start};
use crate::identity::{Bundle, pki};
use crate::join::{self, Joiner, Membership};
use crate::{data_dir, network};

/// Returns this member's ID and bundle. They are loaded from disk, newly created, or received from the cluster that it
/// joins.
pub(super) async fn identify(config: &Config) -> anyhow::Result<(Membership, Bundle, Option<Joiner>)> {
    data_dir::prepare(&config.data_dir).with_context(|| format!("cannot create {}", config.data_dir.display()))?;
    let bundle = pki::load_bundle(&config.data_dir)?;
    let membership = crate::disaster::load_or_repair_membership(&config.data_dir)?;

    if let (Start::Join { token, .. }, Some(bundle)) = (&config.start, &bundle)
        && !bundle.recognizes(token)
    {
        bail!(
            "data directory {} and the join token belong to different clusters: use another data directory, or a token from the cluster that created this one",
            config.data_dir.display()
        );
    }

    if let (Some(membership), Some(bundle)) = (&membership, &bundle)
        && membership.joined
    {
        return Ok((membership.clone(), bundle.clone(), None));
    }

    let is_supervised = config.handover.is_some();
    match &config.start {
        Start::Init => {
            let bundle = match bundle {
                Some(bundle) => bundle,
                // `up` creates the bundle. If it has disappeared since, the supervisor's next attempt joins the others.
                None if is_supervised => bail!("the cluster's keys are missing from {}", config.data_dir.display()),
                None => Bundle::create(crate::clock::now())?,
            };
            pki::save_bundle(&config.data_dir, &bundle)?;
            Ok((Membership { id: 1, joined: false }, bundle, None))
        }
        Start::Join { token, .. } if token.admits == Admits::Agent => {
            bail!(
                "this token (tri-agent...) is for nodes; a master needs the server token (tri-server...): run trierarch join-token on a master to print both"
            )
        }
        Start::Join { servers, token } => {
            let joiner = Joiner::connect(servers.clone(), token.clone())
                .await?
                .with_network(&config.network);
            let (id, bundle) = joiner
                .apply(config.join_request(membership.map(|member| member.id)))
                .await?;
            pki::save_bundle(&config.data_dir, &bundle)?;
            let membership = Membership { id, joined: false };
            join::save_membership(&config.data_dir, &membership)?;
            Ok((membership, bundle, Some(joiner)))
        }
        Start::Resume => bail!(
            "data directory {} is not initialized: start with --init, or with --join and a token",
            config.data_dir.display()
        ),
    }
}

/// Makes this master a member of the store's group, unless it is one, and records that. Without a joiner, it creates
/// the group.
pub(super) async fn become_member(
    store: &Store,
    config: &Config,
    membership: &Membership,
    joiner: Option<Joiner>,
) -> anyhow::Result<()> {
    network::options::check_at_start(&store.view(), config.network)?;
    if membership.joined {
        return Ok(());
    }

    match joiner {
        None => store.initialize().await?,
        Some(joiner) => joiner.become_member(config.join_request(Some(membership.id))).await?,
    }
    join::save_membership(
        &config.data_dir,
        &Membership {
            joined: true,
            ..*membership
        },
    )?;

    // A joining master has only now received the cluster's settings, and an older master has not compared them.
    network::options::check_at_start(&store.view(), config.network)
}
