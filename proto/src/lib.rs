//! Wire definitions of the protocols between components, generated from `proto/`.
//!
//! Byte fields are `bytes::Bytes`, so that values pass from the wire to the log without a copy.

#![allow(clippy::all, clippy::too_many_lines, missing_docs)]

mod compat;
pub mod unix;

/// etcd v3.
pub mod etcd {
    /// The definitions themselves, as an encoded `FileDescriptorSet`.
    pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/etcd.bin"));

    /// Key-value pairs and watch events.
    pub mod mvccpb {
        tonic::include_proto!("mvccpb");
    }
    /// Users, roles, permissions.
    pub mod authpb {
        tonic::include_proto!("authpb");
    }
    /// KV, Watch, Lease, Cluster, Maintenance, Auth.
    pub mod etcdserverpb {
        tonic::include_proto!("etcdserverpb");
    }
    /// Lock.
    pub mod v3lockpb {
        tonic::include_proto!("v3lockpb");
    }
    /// Election.
    pub mod v3electionpb {
        tonic::include_proto!("v3electionpb");
    }
}

/// Container Runtime Interface v1.
pub mod cri {
    /// RuntimeService and ImageService.
    pub mod v1 {
        tonic::include_proto!("runtime.v1");
    }
}

/// Container Storage Interface v1.
pub mod csi {
    /// The Node service.
    pub mod v1 {
        tonic::include_proto!("csi.v1");
    }
}

/// How plugins register themselves with the kubelet.
pub mod pluginregistration {
    /// The Registration service.
    pub mod v1 {
        tonic::include_proto!("pluginregistration");
    }
}

/// The device plugin API. The items outside [`v1beta1`](deviceplugin::v1beta1) are frozen, and lack NUMA nodes.
pub mod deviceplugin {
    pub use crate::compat::deviceplugin::*;

    /// The Registration and DevicePlugin services.
    pub mod v1beta1 {
        tonic::include_proto!("deviceplugin/v1beta1");
    }
}

/// The node side of dynamic resource allocation, v1.
pub mod dra {
    tonic::include_proto!("k8s.io.kubelet.pkg.apis.dra.v1");
}

/// The pod resources API. The items outside its versions' modules are frozen, and lack memory and NUMA nodes.
pub mod podresources {
    pub use crate::compat::podresources::*;

    /// The PodResourcesLister service.
    pub mod v1 {
        tonic::include_proto!("podresources/v1");
    }

    /// The server of the first version, with the messages of [`v1`].
    pub mod v1alpha1 {
        tonic::include_proto!("alpha/v1alpha1");
    }
}

/// The health service of DRA drivers, v1.
pub mod drahealth {
    tonic::include_proto!("drahealth/v1");
}

/// The kubelet's pods API, v1alpha1.
pub mod pods {
    tonic::include_proto!("pods/v1alpha1");
}
