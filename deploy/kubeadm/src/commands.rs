//! The commands that set up, change and remove a node.

pub mod init;
pub mod join;
pub mod reset;
pub mod restore;
pub mod upgrade;
