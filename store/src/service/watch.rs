//! Watch: opens a stream per call; `watch_stream` is the stream.

use std::future::{Ready, ready};
use std::sync::Arc;

use keelson_proto::etcd::etcdserverpb as pb;
use keelson_store_mvcc::ApiError;
use tonic::server::StreamingService;
use tonic::{Request, Response, Status, Streaming};

use super::watch_codec::Outgoing;
use super::watch_stream::WatchStream;
use super::{check_leader, check_learner, status, wants_leader};
use crate::api::Api;

/// Election timeouts without a leader after which streams that want one end.
const LEADERLESS_ELECTIONS: u32 = 3;

/// The service.
#[derive(Clone)]
pub struct WatchService(pub Arc<Api>);

impl StreamingService<pb::WatchRequest> for WatchService {
    type Response = Outgoing;
    type ResponseStream = WatchStream;
    type Future = Ready<Result<Response<WatchStream>, Status>>;

    fn call(&mut self, request: Request<Streaming<pb::WatchRequest>>) -> Self::Future {
        ready(self.watch(request))
    }
}

impl WatchService {
    fn watch(&self, request: Request<Streaming<pb::WatchRequest>>) -> Result<Response<WatchStream>, Status> {
        check_leader(&self.0, request.metadata().as_ref())?;
        check_learner(&self.0)?;
        let wants_leader = wants_leader(request.metadata().as_ref());
        let stream = WatchStream::new(self.0.clone(), request);
        if wants_leader {
            let ender = stream.ender();
            let leaders = self.0.shared.leader.subscribe();
            let timeout = self.0.options.election_timeout * LEADERLESS_ELECTIONS;
            tokio::spawn(async move {
                tokio::select! {
                    () = leaderless(leaders, timeout) => ender.end(status(ApiError::NoLeader)),
                    () = ender.ended() => {}
                }
            });
        }
        Ok(Response::new(stream))
    }
}

/// Returns once there has been no leader for a while.
async fn leaderless(mut leaders: tokio::sync::watch::Receiver<u64>, timeout: std::time::Duration) {
    loop {
        if *leaders.borrow_and_update() != 0 {
            if leaders.changed().await.is_err() {
                return;
            }
            continue;
        }
        match tokio::time::timeout(timeout, leaders.changed()).await {
            Ok(Ok(())) => {}
            _ => return,
        }
    }
}
