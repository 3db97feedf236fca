//! The messages of `csi.proto` and of the kubelet's `pluginregistration`, as far as they are used. Fields count from 1
//! unless they have a tag.

use std::collections::BTreeMap;

pub(super) type Map = BTreeMap<String, String>;

// The capabilities that a driver reports (`NodeServiceCapability.RPC.Type`).
pub(super) const STAGE_UNSTAGE_VOLUME: i32 = 1;
pub(super) const GET_VOLUME_STATS: i32 = 2;
pub(super) const EXPAND_VOLUME: i32 = 3;
pub(super) const SINGLE_NODE_MULTI_WRITER: i32 = 5;
pub(super) const VOLUME_MOUNT_GROUP: i32 = 6;

crate::grpc::messages! {
    PluginInfo {
        sort: String = (string), name: String = (string), endpoint: String = (string),
        versions: Vec<String> = (string, repeated)
    }
    RegistrationStatus { is_registered: bool = (bool), error: String = (string) }
    NodeInfo { id: String = (string), volumes_max: i64 = (int64), topology: Option<Topology> = (message) }
    Topology { segments: Map = (btree_map = "string, string") }
    Abilities { all: Vec<Ability> = (message, repeated) }
    Ability { rpc: Option<i32> = (message) }
    Capability { block: Option<()> = (message), mount: Option<Mount> = (message), access_mode: Option<i32> = (message) }
    Mount { fs_type: String = (string), flags: Vec<String> = (string, repeated), group: String = (string) }
    Stage {
        volume: String = (string), attachment: Map = (btree_map = "string, string"), staging: String = (string),
        capability: Option<Capability> = (message), secrets: Map = (btree_map = "string, string"), attributes: Map = (btree_map = "string, string")
    }
    Publish {
        volume: String = (string), attachment: Map = (btree_map = "string, string"), staging: String = (string), target: String = (string),
        capability: Option<Capability> = (message), is_read_only: bool = (bool), secrets: Map = (btree_map = "string, string"),
        attributes: Map = (btree_map = "string, string")
    }
    Measures { all: Vec<Measure> = (message, repeated) }
    /// A volume's usage (`VolumeUsage`). Unit 1 is bytes.
    Measure { total: u64 = (uint64, tag = "2"), used: u64 = (uint64), unit: i32 = (int32) }
    /// The request of `NodeUnpublishVolume`, `NodeUnstageVolume` and `NodeGetVolumeStats`.
    Place { volume: String = (string), path: String = (string) }
    Expand {
        volume: String = (string), target: String = (string), bytes: Option<i64> = (message), staging: String = (string),
        capability: Option<Capability> = (message), secrets: Map = (btree_map = "string, string")
    }
}
