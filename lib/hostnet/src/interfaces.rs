//! The addresses of the host's interfaces by index, for programs that change them through rtnetlink.
//! To ask which addresses the machine has, use `keelson_base::host::addresses`.

use futures::TryStreamExt;
use ipnet::IpNet;
use rtnetlink::Handle;
use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage};

use crate::Error;

/// Opens an rtnetlink connection, which closes when the last handle is dropped.
pub fn connect() -> Result<Handle, Error> {
    let (connection, handle, _) = rtnetlink::new_connection()?;
    tokio::spawn(connection);
    Ok(handle)
}

/// Returns every address with its prefix length, and the index of its interface.
pub async fn addresses(netlink: &Handle) -> Result<Vec<(IpNet, u32)>, Error> {
    let messages: Vec<_> = netlink.address().get().execute().try_collect().await?;
    Ok(messages.iter().filter_map(address).collect())
}

fn address(message: &AddressMessage) -> Option<(IpNet, u32)> {
    // On a point-to-point link, `Address` is the peer's.
    let ip = message
        .attributes
        .iter()
        .fold(None, |found, attribute| match attribute {
            AddressAttribute::Local(ip) => Some(*ip),
            AddressAttribute::Address(ip) => found.or(Some(*ip)),
            _ => found,
        });
    Some((
        IpNet::new(ip?, message.header.prefix_len).ok()?,
        message.header.index,
    ))
}
