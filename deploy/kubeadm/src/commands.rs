//! The commands that set up, change, repair and remove a node.

pub(crate) mod adopt;
pub(crate) mod ensure;
pub mod init;
pub mod join;
pub(crate) mod order;
pub(crate) mod repair;
mod replica;
pub mod reset;
pub mod restore;
pub mod upgrade;
