//! The messages of the kubelet's `deviceplugin/v1beta1` and `podresources/v1`, as far as they are used.

use std::collections::BTreeMap;

crate::grpc::messages! {
    Register { version: String = (string), endpoint: String = (string), resource: String = (string) }
    Options { needs_pre_start: bool = (bool), has_preference: bool = (bool) }
    DeviceList { all: Vec<Device> = (message, repeated) }
    Device { id: String = (string), health: String = (string), topology: Option<Topology> = (message) }
    Topology { numa_nodes: Vec<i64> = (message, repeated) }
    Ids { ids: Vec<String> = (string, repeated) }
    /// The request of `Allocate` and the response of `GetPreferredAllocation`.
    IdsByContainer { all: Vec<Ids> = (message, repeated) }
    Choices { all: Vec<Choice> = (message, repeated) }
    /// The devices from which a container gets `count`. `available` includes `required`.
    Choice {
        available: Vec<String> = (string, repeated), required: Vec<String> = (string, repeated), count: u32 = (uint32)
    }
    Allocated { all: Vec<Grant> = (message, repeated) }
    /// What a container needs to use its devices (`ContainerAllocateResponse`). It is part of the checkpoint.
    #[derive(serde::Serialize, serde::Deserialize)]
    Grant {
        env: BTreeMap<String, String> = (btree_map = "string, string"), mounts: Vec<Mount> = (message, repeated),
        nodes: Vec<Node> = (message, repeated), annotations: BTreeMap<String, String> = (btree_map = "string, string"),
        cdi_devices: Vec<String> = (message, repeated)
    }
    #[derive(serde::Serialize, serde::Deserialize)]
    Mount { path: String = (string), host_path: String = (string), is_read_only: bool = (bool) }
    #[derive(serde::Serialize, serde::Deserialize)]
    Node { path: String = (string), host_path: String = (string), permissions: String = (string) }

    PodName { name: String = (string), namespace: String = (string) }
    /// The response of `List`, and with one entry that of `Get`.
    Pods { all: Vec<PodResources> = (message, repeated) }
    PodResources {
        name: String = (string), namespace: String = (string), containers: Vec<ContainerResources> = (message, repeated)
    }
    ContainerResources { name: String = (string), devices: Vec<ResourceDevices> = (message, repeated) }
    ResourceDevices {
        resource: String = (string), ids: Vec<String> = (string, repeated), topology: Option<Topology> = (message)
    }
    Allocatable { all: Vec<ResourceDevices> = (message, repeated) }
}
