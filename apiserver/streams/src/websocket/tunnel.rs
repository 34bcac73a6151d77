//! SPDY within WebSocket: the bytes of the messages are the bytes of a SPDY connection (KEP-4006).

use std::io;

use http::{Request, Response};
use keelson_base::websocket::{Input, Output};
use keelson_machinery::Status;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{Kubelet, TUNNELED_PORT_FORWARD, open_spdy, spawn, switching};
use crate::limits::COPY_BYTES;
use crate::{Body, Target};

/// What a kubelet calls port-forward.
const PORT_FORWARD: &str = "portforward.k8s.io";

/// Unwraps port-forward's SPDY.
pub(crate) async fn tunnel<B>(request: &mut Request<B>, target: Target) -> Result<Response<Body>, Status> {
    let response = switching(request, TUNNELED_PORT_FORWARD)?;
    Ok(match open_spdy(&target, PORT_FORWARD).await? {
        Ok(kubelet) => {
            spawn(request, move |input, output| run(kubelet, input, output));
            response
        }
        Err(refusal) => refusal,
    })
}

/// Moves bytes both ways until the kubelet ends the connection, which it also does after the end of the input.
async fn run(kubelet: Kubelet, mut input: Input, output: Output) -> io::Result<()> {
    let (mut reader, mut writer) = tokio::io::split(kubelet);
    let to_kubelet = async move {
        while let Some(bytes) = input.recv().await {
            writer.write_all(&bytes).await?;
            writer.flush().await?;
        }
        writer.shutdown().await
    };
    let to_client = async {
        let mut buffer = vec![0; COPY_BYTES];
        loop {
            match reader.read(&mut buffer).await? {
                0 => return Ok(()),
                length => output.binary(&buffer[..length]).await,
            }
        }
    };
    tokio::pin!(to_client);
    tokio::select! {
        ended = &mut to_client => ended,
        // Output may be left even after a write has failed.
        _ = to_kubelet => to_client.await,
    }
}
