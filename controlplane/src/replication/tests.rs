//! Tests with three masters that have separate disks and real stores on loopback, and whose links can be cut.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::PathBuf;

use actix_web::{App, HttpServer};
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::Value;
use tempfile::TempDir;
use trierarch_images::registry::{Body, Registry, RegistryConfig};
use trierarch_images::{Auth, Mirror};
use trierarch_raft::StoreConfig;
use trierarch_raft::experiment::{Fault, FaultKind};
use trierarch_supervision::{Components, Tree};

use super::*;

/// A generous timeout. On an idle host the awaited events take milliseconds.
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn the_other_voters_hold_second_copies() {
    let member = |id: u64, role, address: &str| Member {
        id,
        role,
        api_address: address.to_owned(),
        peer_address: String::new(),
    };
    let members = [
        member(1, MemberRole::Voter, "10.0.0.1:6443"),
        member(2, MemberRole::Voter, "10.0.0.2:6443"),
        member(3, MemberRole::Learner, "10.0.0.3:6443"),
        member(4, MemberRole::Voter, ""),
    ];
    assert_eq!(other_voter_addresses(&members, 1), ["10.0.0.2:6443"]);
    assert_eq!(other_voter_addresses(&members[..1], 1), Vec::<String>::new());
}

#[test]
fn a_replica_is_known_by_its_account() {
    let groups = ["system:serviceaccounts", "system:authenticated"];
    assert!(is_replica(&User::new(
        "system:serviceaccount:kube-system:image-replicator",
        &groups
    )));
    assert!(!is_replica(&User::new(
        "system:serviceaccount:default:image-replicator",
        &groups
    )));
}

/// The reachable masters by API address. A partitioned or stopped master has no entry.
#[derive(Clone, Default)]
struct Links(Arc<Mutex<BTreeMap<String, Arc<Replication>>>>);

struct Link {
    me: String,
    links: Links,
}

impl Link {
    fn to(&self, address: &str) -> anyhow::Result<Arc<Replication>> {
        let links = self.links.0.lock();
        let (Some(_), Some(other)) = (links.get(&self.me), links.get(address)) else {
            bail!("{address} cannot be reached")
        };
        Ok(Arc::clone(other))
    }
}

#[async_trait]
impl Peers for Link {
    async fn order(&self, address: &str, order: &Fetch) -> anyhow::Result<()> {
        let other = self.to(address)?;
        other.handle_fetch(order).await
    }

    async fn mirrors(&self, addresses: &[String]) -> anyhow::Result<Vec<Mirror>> {
        let reached = addresses.iter().filter(|address| self.to(address).is_ok());
        Ok(reached
            .map(|address| Mirror {
                url: format!("http://{address}"),
                auth: Auth::Anonymous,
                ca_pem: None,
            })
            .collect())
    }
}

struct Master {
    raft: trierarch_raft::Store,
    replication: Arc<Replication>,
    registry: Registry,
    /// The components for repair, which are started once the master is a member.
    repair: Option<Tree>,
}

impl Master {
    fn start_repair(&mut self) {
        self.repair = Some(Components::default().start(crate::tree::image_repair(&self.replication)));
    }
}

struct World {
    dir: TempDir,
    links: Links,
    /// The masters' API addresses, which do not change across restarts.
    addresses: Vec<String>,
    masters: BTreeMap<usize, Master>,
}

/// Serves other masters' pulls from the master at this address.
async fn replica(request: HttpRequest, payload: web::Payload, links: web::Data<(String, Links)>) -> HttpResponse {
    let replication = links.1.0.lock().get(&links.0).cloned();
    let Some(master) = replication else {
        return HttpResponse::ServiceUnavailable().finish();
    };
    let registry = Registry::new(master.images.clone(), RegistryConfig::default())
        .with_names(Arc::new(ClusterNames::for_replicas(&master)));
    crate::registry::forward(&registry, &request, payload).await
}

impl World {
    /// Starts three masters after calling `prepare` on each one's image store.
    async fn start(prepare: impl Fn(usize, &Store)) -> Self {
        let (dir, links) = (tempfile::tempdir().expect("a temporary directory"), Links::default());
        let mut addresses = Vec::new();
        for number in 0..3 {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
            let address = listener.local_addr().expect("an address").to_string();
            let data = web::Data::new((address.clone(), links.clone()));
            let server = HttpServer::new(move || App::new().app_data(data.clone()).default_service(web::to(replica)));
            actix_rt::spawn(
                server
                    .workers(1)
                    .disable_signals()
                    .listen(listener)
                    .expect("it listens")
                    .run(),
            );
            addresses.push(address);
            prepare(
                number,
                &Store::open(dir.path().join(format!("images{number}"))).expect("opened"),
            );
        }
        let mut world = Self {
            dir,
            links,
            addresses,
            masters: BTreeMap::new(),
        };
        world.open(0).await;
        world.masters[&0].raft.initialize().await.expect("initialized");
        for number in 1..3 {
            world.open(number).await;
            let member = Member {
                id: number as u64 + 1,
                peer_address: world.masters[&number].raft.peer_address().to_string(),
                api_address: world.addresses[number].clone(),
                role: MemberRole::Voter,
            };
            world.masters[&0].raft.add_member(member, TIMEOUT).await.expect("added");
        }
        world
            .wait_until("all vote", |master| {
                other_voter_addresses(&master.raft.status().members, 0).len() == 3
            })
            .await;
        world.masters.values_mut().for_each(Master::start_repair);
        world
    }

    async fn open(&mut self, number: usize) {
        let mut config = StoreConfig::new(number as u64 + 1, self.dir.path().join(format!("raft{number}")));
        config.cluster_id = "test".to_owned();
        config.api_advertise.clone_from(&self.addresses[number]);
        // a busy test machine must not cause elections
        (config.election_min, config.election_max) = (Duration::from_millis(400), Duration::from_millis(800));
        let port = self.port_file(number);
        if let Ok(address) = std::fs::read_to_string(&port) {
            config.peer_listen = address.parse().expect("an address");
            config.joined = true;
        }
        let raft = trierarch_raft::Store::open(config).await.expect("opened");
        std::fs::write(port, raft.peer_address().to_string()).expect("written");
        let images = Store::open(self.dir.path().join(format!("images{number}"))).expect("opened");
        let link = Link {
            me: self.addresses[number].clone(),
            links: self.links.clone(),
        };
        let own = Arc::new(Replication::with_peers(
            images.clone(),
            raft.clone(),
            Box::new(link),
            "test".to_owned(),
        ));
        let registry =
            Registry::new(images, RegistryConfig::default()).with_names(Arc::new(ClusterNames::for_clients(&own)));
        self.links
            .0
            .lock()
            .insert(self.addresses[number].clone(), Arc::clone(&own));
        self.masters.insert(
            number,
            Master {
                raft,
                replication: own,
                registry,
                repair: None,
            },
        );
    }

    fn port_file(&self, number: usize) -> PathBuf {
        self.dir.path().join(format!("port{number}"))
    }

    async fn start_master(&mut self, number: usize) {
        self.open(number).await;
        self.masters.get_mut(&number).expect("it is open").start_repair();
    }

    async fn stop(&mut self, number: usize) {
        self.links.0.lock().remove(&self.addresses[number]);
        let Master {
            raft,
            repair,
            replication: own,
            registry,
        } = self.masters.remove(&number).expect("it runs");
        if let Some(tree) = repair {
            tree.stop().await;
        }
        drop((own, registry));
        raft.close().await;
    }

    /// Partitions a master by dropping all traffic to and from it.
    async fn partition(&self, number: usize) {
        self.links.0.lock().remove(&self.addresses[number]);
        let fault = Fault::new(FaultKind::Drop, Duration::from_secs(600));
        self.masters[&number]
            .raft
            .begin_fault(fault, "test")
            .await
            .expect("it begins");
    }

    fn heal(&self, number: usize) {
        let master = &self.masters[&number];
        master.raft.end_faults("test");
        self.links
            .0
            .lock()
            .insert(self.addresses[number].clone(), Arc::clone(&master.replication));
    }

    async fn stop_all(mut self) {
        for number in 0..3 {
            if self.masters.contains_key(&number) {
                self.stop(number).await;
            }
        }
    }

    async fn wait_until(&self, what: &str, condition: impl Fn(&Master) -> bool) {
        let polling = async {
            while !self.masters.values().all(&condition) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, polling)
            .await
            .unwrap_or_else(|_late| panic!("timed out waiting until {what}"));
    }

    /// Waits until `name` points to `expected` in every master's content store.
    async fn wait_for_name(&self, name: &str, expected: Option<&Digest>) {
        let reference = reference(name);
        let local_digest = |master: &Master| {
            master
                .replication
                .images
                .name(&reference)
                .expect("read")
                .map(|record| record.digest)
        };
        self.wait_until(&format!("{name} is {expected:?}"), |master| {
            local_digest(master).as_ref() == expected
        })
        .await;
    }

    async fn send(&self, master: usize, method: &str, path: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        let body = futures::stream::iter([Ok::<_, std::io::Error>(Bytes::from(body))]);
        let request = http::Request::builder()
            .method(method)
            .uri(format!("/v2/{path}"))
            .body(body)
            .expect("a request");
        let (parts, body) = self.masters[&master].registry.handle(request).await.into_parts();
        match body {
            Body::Full(bytes) => (parts.status.as_u16(), bytes.to_vec()),
            Body::Stream(_) => panic!("manifests are sent whole"),
        }
    }

    async fn push(&self, master: usize, tag: &str, content: &str) -> (u16, String) {
        let config = content.as_bytes().to_vec();
        let path = format!("app/blobs/uploads/?digest={}", Digest::of(&config));
        assert_eq!(self.send(master, "POST", &path, config).await.0, 201);
        let (status, body) = self
            .send(master, "PUT", &format!("app/manifests/{tag}"), manifest(content))
            .await;
        (status, String::from_utf8(body).expect("text"))
    }

    async fn get(&self, master: usize, selector: &str) -> (u16, Option<Digest>) {
        let (status, body) = self
            .send(master, "GET", &format!("app/manifests/{selector}"), Vec::new())
            .await;
        (status, (status == 200).then(|| Digest::of(&body)))
    }
}

fn reference(name: &str) -> Reference {
    Reference::parse(&format!("registry.cluster.local/{name}")).expect("a name")
}

/// Builds the manifest of a non-image OCI artifact whose configuration blob is `content`.
fn manifest(content: &str) -> Vec<u8> {
    let config = json!({"mediaType": "text/plain", "digest": Digest::of(content.as_bytes()), "size": content.len()});
    let manifest = json!({"schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json", "config": config, "layers": []});
    manifest.to_string().into_bytes()
}

fn digest(content: &str) -> Digest {
    Digest::of(&manifest(content))
}

/// Adds and names content directly in a store, without involving the cluster.
fn add(images: &Store, name: &str, content: &str) {
    let lease = images.lease().expect("taken");
    images.write_blob(content.as_bytes(), &lease).expect("written");
    let target = images.write_blob(&manifest(content), &lease).expect("written");
    images.set_name(&reference(name), &target, &lease).expect("named");
}

#[actix_rt::test]
async fn a_newer_push_and_a_deletion_survive_partition_restart_and_repair() {
    let mut world = World::start(|_, _| {}).await;
    assert_eq!(world.push(0, "latest", "a").await.0, 201);
    assert_eq!(world.push(1, "old", "old").await.0, 201);
    world.wait_for_name("app:latest", Some(&digest("a"))).await;
    world.wait_for_name("app:old", Some(&digest("old"))).await;
    world.partition(2).await;
    assert_eq!(world.push(0, "latest", "b").await.0, 201, "two of three are enough");
    assert_eq!(world.send(1, "DELETE", "app/manifests/old", Vec::new()).await.0, 202);
    assert_eq!(world.get(0, "old").await.0, 404);
    // A partitioned master serves its last known state and rejects pushes.
    assert_eq!(world.get(2, "latest").await, (200, Some(digest("a"))));
    let (status, body) = world.push(2, "latest", "c").await;
    assert!(status == 503 && body.contains("push again"), "{status} {body}");
    for order in [[2, 0, 1], [1, 2, 0]] {
        world.heal(2);
        for master in order {
            world.stop(master).await;
            world.start_master(master).await;
        }
        world.wait_for_name("app:latest", Some(&digest("b"))).await;
        world.wait_for_name("app:old", None).await;
        for master in 0..3 {
            assert_eq!(
                world.get(master, "latest").await,
                (200, Some(digest("b"))),
                "master {master}"
            );
            assert_eq!(world.get(master, "old").await.0, 404, "master {master}");
            assert_eq!(
                world.get(master, digest("a").as_str()).await,
                (200, Some(digest("a"))),
                "what was pushed is there by its digest"
            );
            let tags: Value =
                serde_json::from_slice(&world.send(master, "GET", "app/tags/list", Vec::new()).await.1).expect("JSON");
            assert_eq!(tags["tags"], json!(["latest"]));
        }
        world.partition(2).await;
    }
    world.heal(2);
    // After deletion by digest, the manifest is gone from this repository but remains in others.
    let copy = format!("other/manifests/{}", digest("b"));
    assert_eq!(world.send(0, "PUT", &copy, manifest("b")).await.0, 201);
    assert_eq!(
        world
            .send(1, "DELETE", &format!("app/manifests/{}", digest("b")), Vec::new())
            .await
            .0,
        202
    );
    for master in 0..3 {
        assert_eq!(
            (
                world.get(master, "latest").await.0,
                world.get(master, digest("b").as_str()).await.0
            ),
            (404, 404),
            "master {master}"
        );
        assert_eq!(
            world.send(master, "GET", &copy, Vec::new()).await.0,
            200,
            "master {master}"
        );
    }
    assert_eq!(world.push(2, "again", "b").await.0, 201);
    assert_eq!(world.get(0, digest("b").as_str()).await.0, 200, "it was pushed again");
    world.stop_all().await;
}

#[actix_rt::test]
async fn a_change_that_is_applied_late_does_not_undo_a_later_one() {
    let world = World::start(|_, _| {}).await;
    let (replication, name) = (Arc::clone(&world.masters[&0].replication), reference("app:latest"));
    assert_eq!(world.push(0, "latest", "a").await.0, 201);
    let older = agreed::entry(&replication.view().await, &name).expect("it is committed");
    assert_eq!(world.push(0, "latest", "b").await.0, 201);
    world.wait_for_name("app:latest", Some(&digest("b"))).await;
    assert!(replication.apply_locally((name.clone(), older)).await.expect("applied"));
    let record = replication.images.name(&name).expect("read");
    assert_eq!(record.map(|record| record.digest), Some(digest("b")));
    drop(replication);
    world.stop_all().await;
}

#[actix_rt::test]
async fn concurrent_pushes_converge_and_every_digest_is_replicated() {
    let mut world = World::start(|_, _| {}).await;
    let texts = ["a", "b", "c"];
    let pushes = texts
        .iter()
        .enumerate()
        .map(|(master, text)| world.push(master, "latest", text));
    let responses: Vec<u16> = futures::future::join_all(pushes)
        .await
        .into_iter()
        .map(|(status, _)| status)
        .collect();
    assert_eq!(responses, [201, 201, 201]);
    for text in texts {
        world
            .wait_for_name(&format!("app@{}", digest(text)), Some(&digest(text)))
            .await;
    }
    let (_, last) = world.get(0, "latest").await;
    world.wait_for_name("app:latest", last.as_ref()).await;
    for master in 0..3 {
        assert_eq!(world.get(master, "latest").await.1, last, "master {master}");
    }
    let elsewhere = format!("other/manifests/{}", digest("a"));
    assert_eq!(
        world.send(0, "HEAD", &elsewhere, Vec::new()).await.0,
        404,
        "or a client would not push it there"
    );
    // Deleting by digest removes the names that point to it, but not a tag that has since moved.
    let (gone, stays) = (digest("a"), digest("b"));
    assert_eq!(world.push(1, "latest", "b").await.0, 201);
    assert_eq!(
        world
            .send(2, "DELETE", &format!("app/manifests/{gone}"), Vec::new())
            .await
            .0,
        202
    );
    assert_eq!(
        (world.get(0, gone.as_str()).await.0, world.get(0, "latest").await),
        (404, (200, Some(stays)))
    );
    assert_eq!(
        world
            .send(2, "DELETE", &format!("app/manifests/{gone}"), Vec::new())
            .await
            .0,
        404,
        "it is deleted already"
    );
    // a master whose disk was replaced gets everything from the others
    world.stop(2).await;
    std::fs::remove_dir_all(world.dir.path().join("images2")).expect("removed");
    world.start_master(2).await;
    world
        .wait_for_name(&format!("app@{}", digest("c")), Some(&digest("c")))
        .await;
    world.stop_all().await;
}

#[actix_rt::test]
async fn content_lost_on_all_masters_is_not_found_and_can_be_pushed_again() {
    let mut world = World::start(|_, _| {}).await;
    assert_eq!(world.push(0, "v", "a").await.0, 201);
    world.wait_for_name("app:v", Some(&digest("a"))).await;
    for number in 0..3 {
        std::fs::remove_file(
            world
                .dir
                .path()
                .join(format!("images{number}/blobs/sha256/{}", digest("a").hex())),
        )
        .expect("removed");
    }
    // The 404 lets clients fall back to another registry or push their copy.
    assert_eq!(world.get(1, "v").await.0, 404);
    assert_eq!(world.push(1, "v", "a").await.0, 201);
    world.stop(2).await;
    std::fs::remove_file(
        world
            .dir
            .path()
            .join(format!("images0/blobs/sha256/{}", digest("a").hex())),
    )
    .expect("removed");
    assert_eq!(
        world.get(0, "v").await,
        (200, Some(digest("a"))),
        "the other master has it"
    );
    world.stop_all().await;
}

/// An older master sends fetch requests for its tags every few minutes, regardless of where they point by then.
#[actix_rt::test]
async fn fetch_request_from_an_older_master_changes_no_name() {
    let world = World::start(|_, _| {}).await;
    assert_eq!(world.push(0, "v", "new").await.0, 201);
    let older = &world.masters[&1].replication.images;
    let lease = older.lease().expect("taken");
    older.write_blob(b"old", &lease).expect("written");
    older.write_blob(&manifest("old"), &lease).expect("written");
    let order = Fetch {
        name: reference("app:v"),
        digest: digest("old"),
        from: world.addresses[1].clone(),
    };
    world.masters[&0]
        .replication
        .handle_fetch(&order)
        .await
        .expect("it holds a copy");
    assert!(world.masters[&0].replication.images.is_complete(&digest("old")));
    for master in 0..3 {
        assert_eq!(
            world.get(master, "v").await,
            (200, Some(digest("new"))),
            "master {master}"
        );
    }
    world.stop_all().await;
}

#[actix_rt::test]
async fn without_a_majority_a_push_is_refused_and_says_why() {
    let mut world = World::start(|_, _| {}).await;
    assert_eq!(world.push(0, "v", "a").await.0, 201);
    world.wait_for_name("app:v", Some(&digest("a"))).await;
    world.stop(1).await;
    world.stop(2).await;
    let (status, body) = world.push(0, "v", "b").await;
    assert!(status == 503 && body.contains("push again"), "{status} {body}");
    assert_eq!(world.get(0, "v").await, (200, Some(digest("a"))));
    world.start_master(2).await;
    world
        .wait_until("there is a majority again", |master| {
            master.raft.status().no_quorum.is_none() && master.raft.status().leader.is_some()
        })
        .await;
    assert_eq!(world.push(0, "v", "b").await.0, 201);
    assert_eq!(world.get(2, "v").await, (200, Some(digest("b"))));
    world.stop_all().await;
}

#[actix_rt::test]
async fn names_from_older_versions_and_imports_are_replicated() {
    let modified_at =
        |seconds| std::fs::FileTimes::new().set_modified(std::time::UNIX_EPOCH + Duration::from_secs(seconds));
    // The state after a partition from which the older version did not recover.
    let world = World::start(|number, images| {
        let (content, time) = [
            ("older", 1_700_000_000),
            ("newer", 1_700_000_500),
            ("oldest", 1_600_000_000),
        ][number];
        add(images, "app:v", content);
        let names = std::fs::read_dir(images.root().join("names")).expect("listed");
        names.for_each(|name| {
            std::fs::File::open(name.expect("listed").path())
                .and_then(|file| file.set_times(modified_at(time)))
                .expect("set")
        });
        add(images, &format!("app:only{number}"), &format!("only{number}"));
    })
    .await;
    world.wait_for_name("app:v", Some(&digest("newer"))).await;
    for number in 0..3 {
        world
            .wait_for_name(&format!("app:only{number}"), Some(&digest(&format!("only{number}"))))
            .await;
    }
    assert_eq!(world.push(0, "v", "pushed").await.0, 201);
    world.wait_for_name("app:v", Some(&digest("pushed"))).await;
    // Simulates `trierarch import` and `trierarch image rm` on a master's host.
    let images = &world.masters[&1].replication.images;
    add(images, "app:v", "imported");
    images
        .claim(&reference("app:v"), crate::clock::now().into())
        .expect("claimed");
    assert_eq!(
        world.get(1, "v").await,
        (200, Some(digest("imported"))),
        "at once where it was imported"
    );
    world.wait_for_name("app:v", Some(&digest("imported"))).await;
    images.untag(&reference("app:v")).expect("taken away");
    images
        .claim(&reference("app:v"), crate::clock::now().into())
        .expect("claimed");
    world.wait_for_name("app:v", None).await;
    assert_eq!(world.get(2, "v").await.0, 404);
    world.stop_all().await;
}

#[actix_rt::test]
async fn head_response_has_the_length_of_the_manifest() {
    use std::io::{Read as _, Write as _};
    let world = World::start(|_, _| {}).await;
    assert_eq!(world.push(0, "v", "a").await.0, 201);
    let address = world.addresses[0].clone();
    let head_request = tokio::task::spawn_blocking(move || {
        let mut stream = std::net::TcpStream::connect(address).expect("connected");
        stream
            .write_all(b"HEAD /v2/app/manifests/v HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")
            .expect("sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("answered");
        response.to_lowercase()
    });
    let response = head_request.await.expect("asked");
    assert!(
        response.starts_with("http/1.1 200")
            && response.contains(&format!("content-length: {}\r\n", manifest("a").len())),
        "{response}"
    );
    assert!(response.ends_with("\r\n\r\n"), "{response}");
    world.stop_all().await;
}

#[actix_rt::test]
async fn an_undecodable_name_is_an_error_until_it_is_deleted() {
    let world = World::start(|_, _| {}).await;
    let master = &world.masters[&0];
    let name = reference("app:bad");
    assert_eq!(world.push(0, "good", "a").await.0, 201);
    crate::internal_record::put_undecodable(&master.raft, &agreed::key(&name)).await;

    let old_claim = Claim {
        name,
        digest: Some(digest("a")),
        time: 1,
    };
    master.replication.publish_claims(&[old_claim]).await.expect("skipped");
    assert_eq!(world.get(0, "bad").await.0, 503);
    assert_eq!(world.get(0, "good").await.0, 200);

    assert_eq!(world.send(0, "DELETE", "app/manifests/bad", Vec::new()).await.0, 202);
    assert_eq!(world.get(0, "bad").await.0, 404);
    world.stop_all().await;
}
