//! The pods that stand for the node's systemd units. They have no sandbox and no worker.

pub(crate) mod pace;
pub(crate) mod stand_in;
pub(crate) mod state;
pub(crate) mod status;
