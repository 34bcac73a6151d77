//! Kinds that extend the API: `apiextensions.k8s.io` and `apiregistration.k8s.io`.

mod api_service;
mod approval;
pub mod beta;
mod definition;
pub mod lifecycle;
mod schema;
pub mod version_order;

pub use api_service::APIService;
pub use definition::CustomResourceDefinition;
