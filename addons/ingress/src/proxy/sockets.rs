//! Opens the listening sockets, and passes them to the next process through the service manager's descriptor store.
//!
//! They are in the store only during a restart, so the ports close when the proxy stops or crashes.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, FromRawFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixDatagram;
use std::sync::{Arc, Once, Weak};

use nix::sys::socket::{ControlMessage, MsgFlags, UnixAddr, sendmsg};
use parking_lot::Mutex;
use socket2::{Domain, Socket, Type};
use tokio::net::TcpListener;

use crate::limits::LISTEN_BACKLOG;

const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";
/// The kernel's limit.
const DESCRIPTORS_PER_MESSAGE: usize = 253;

/// A socket is handed over, and stays open, for as long as this exists.
pub type Kept = Arc<Socket>;

#[derive(Default)]
pub struct Sockets {
    /// Those of the previous process that are not served yet.
    inherited: Mutex<Vec<(SocketAddr, Type, Kept)>>,
    open: Mutex<Vec<Weak<Socket>>>,
}

pub fn has_service_manager() -> bool {
    std::env::var_os(NOTIFY_SOCKET).is_some()
}

impl Sockets {
    /// Takes the sockets that the process was started with.
    pub fn inherit(&self) {
        static TAKEN: Once = Once::new();
        TAKEN.call_once(|| {
            for descriptor in sd_notify::listen_fds().into_iter().flatten() {
                #[expect(unsafe_code, reason = "an inherited descriptor is only a number")]
                // SAFETY: the service manager has passed it to this process, and it is taken only once.
                self.adopt(unsafe { Socket::from_raw_fd(descriptor) });
            }
            if let Err(error) = notify("FDSTOREREMOVE=1\nFDNAME=port", &[]) {
                tracing::warn!(%error, "cannot empty the descriptor store");
            }
        });
    }

    fn adopt(&self, socket: Socket) -> Option<()> {
        let (address, kind) = (socket.local_addr().ok()?.as_socket()?, socket.r#type().ok()?);
        socket.set_nonblocking(true).ok()?;
        let kept = self.keep(socket);
        self.inherited.lock().push((address, kind, kept));
        Some(())
    }

    pub fn close_unused(&self) {
        self.inherited.lock().clear();
    }

    fn keep(&self, socket: Socket) -> Kept {
        let (kept, mut open) = (Arc::new(socket), self.open.lock());
        open.retain(|other| other.strong_count() > 0);
        open.push(Arc::downgrade(&kept));
        kept
    }

    pub fn bind(&self, address: SocketAddr, kind: Type) -> io::Result<Kept> {
        let mut inherited = self.inherited.lock();
        if let Some(position) = inherited.iter().position(|one| (one.0, one.1) == (address, kind)) {
            return Ok(inherited.swap_remove(position).2);
        }
        // After a change of `--bind-address`, the old socket would be in the way.
        inherited.retain(|one| (one.0.port(), one.1) != (address.port(), kind));
        let socket = Socket::new(Domain::for_address(address), kind.nonblocking(), None)?;
        if address.is_ipv6() {
            socket.set_only_v6(false)?;
        }
        socket.set_reuse_address(kind == Type::STREAM)?;
        socket.bind(&address.into())?;
        Ok(self.keep(socket))
    }

    pub fn listen(&self, address: SocketAddr) -> io::Result<(TcpListener, Kept)> {
        let kept = self.bind(address, Type::STREAM)?;
        kept.listen(LISTEN_BACKLOG)?;
        Ok((TcpListener::from_std(kept.try_clone()?.into())?, kept))
    }

    pub fn hand_over(&self) {
        let open = Vec::from_iter(self.open.lock().iter().filter_map(Weak::upgrade));
        let descriptors = Vec::from_iter(open.iter().map(|socket| socket.as_raw_fd()));
        match descriptors
            .chunks(DESCRIPTORS_PER_MESSAGE)
            .try_for_each(|some| notify("FDSTORE=1\nFDNAME=port", some))
        {
            Ok(()) => tracing::info!(count = open.len(), "handed over the listening sockets"),
            Err(error) => tracing::warn!(%error, "cannot hand over the listening sockets"),
        }
    }
}

fn notify(text: &str, descriptors: &[RawFd]) -> io::Result<()> {
    let path = std::env::var_os(NOTIFY_SOCKET).ok_or(io::ErrorKind::NotFound)?;
    let address = match path.as_bytes() {
        [b'@', name @ ..] => UnixAddr::new_abstract(name)?,
        path => UnixAddr::new(path)?,
    };
    let rights = (!descriptors.is_empty()).then_some(ControlMessage::ScmRights(descriptors));
    let (socket, text) = (UnixDatagram::unbound()?, [IoSlice::new(text.as_bytes())]);
    sendmsg(
        socket.as_raw_fd(),
        &text,
        rights.as_slice(),
        MsgFlags::empty(),
        Some(&address),
    )?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn accepts_a_connection_that_waited_at_an_inherited_socket() {
        let (sockets, old) = (
            Sockets::default(),
            std::net::TcpListener::bind("127.0.0.1:0").unwrap(),
        );
        let address = old.local_addr().unwrap();
        let client = std::net::TcpStream::connect(address).unwrap();
        sockets.adopt(old.into());
        let (listener, _kept) = sockets.listen(address).unwrap();
        sockets.close_unused();
        assert_eq!(listener.accept().await.unwrap().1, client.local_addr().unwrap());
    }
}
