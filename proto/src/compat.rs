//! The messages and services of release 0.3, frozen without the fields that were added later. No program uses them.

pub mod deviceplugin {
    pub use crate::deviceplugin::v1beta1::{CdiDevice, ContainerAllocateResponse, DeviceSpec, Mount};

    tonic::include_proto!("v1beta1");
}

pub mod podresources {
    tonic::include_proto!("v1");
}
