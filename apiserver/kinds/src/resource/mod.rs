//! Kinds of `resource.k8s.io`: devices, classes of them and claims to them.

mod allocation;
mod claim;
mod device;
mod device_class;
mod request;
mod rules;
mod selector;
mod slice;
mod taint_rule;

pub use claim::{ResourceClaim, ResourceClaimTemplate};
pub use device_class::DeviceClass;
pub use slice::ResourceSlice;
pub use taint_rule::DeviceTaintRule;
