//! The usage of a published volume as its driver reports it (`NodeGetVolumeStats`).

use super::saved::Saved;
use super::{Drivers, Error, mounter, names};
use std::path::Path;

// `keelson_proto` lacks this call, because a new method would break the implementers of its `Node` trait.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct StatsRequest {
    #[prost(string, tag = "1")]
    volume_id: String,
    #[prost(string, tag = "2")]
    volume_path: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct StatsResponse {
    #[prost(message, repeated, tag = "1")]
    usage: Vec<Amounts>,
}

/// CSI's `VolumeUsage`.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Amounts {
    #[prost(int64, tag = "1")]
    pub available: i64,
    #[prost(int64, tag = "2")]
    pub total: i64,
    #[prost(int64, tag = "3")]
    pub used: i64,
    #[prost(int32, tag = "4")]
    unit: i32,
}

const BYTES: i32 = 1;
const INODES: i32 = 2;

/// A unit that the driver leaves out is zero.
pub(crate) struct Reported {
    pub bytes: Amounts,
    pub inodes: Amounts,
}

impl Reported {
    fn new(response: &StatsResponse) -> Result<Self, Error> {
        let find = |unit| {
            response
                .usage
                .iter()
                .rfind(|amounts| amounts.unit == unit)
                .copied()
        };
        match (find(BYTES), find(INODES)) {
            (None, None) => Err(tonic::Status::internal("the response has no usage").into()),
            (bytes, inodes) => Ok(Reported {
                bytes: bytes.unwrap_or_default(),
                inodes: inodes.unwrap_or_default(),
            }),
        }
    }
}

/// Asks the driver of the volume at `target`. `None` if that is no CSI volume, or its driver is away or reports no usage.
pub(crate) async fn ask(drivers: &Drivers, target: &Path) -> Option<Result<Reported, Error>> {
    let directory = target.parent()?;
    if !directory.parent()?.ends_with(names::DIRECTORY) {
        return None;
    }
    let saved = Saved::read(directory)?;
    let driver = drivers.wait_for(&saved.driver).await.ok()?;
    if !driver.reports_usage {
        return None;
    }
    let request = StatsRequest {
        volume_id: saved.handle,
        volume_path: mounter::text(target),
    };
    let response = driver.node_get_volume_stats(request).await;
    Some(response.and_then(|response| Reported::new(&response)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn needs_at_least_one_known_unit() {
        let reported = |units: &[i32]| {
            let amounts = |&unit: &i32| Amounts {
                used: 7,
                unit,
                ..Amounts::default()
            };
            let usage = units.iter().map(amounts).collect();
            let reported = Reported::new(&StatsResponse { usage }).ok()?;
            Some((reported.bytes.used, reported.inodes.used))
        };
        assert_eq!(reported(&[INODES, BYTES]), Some((7, 7)));
        assert_eq!(reported(&[BYTES, 9]), Some((7, 0)));
        assert_eq!(reported(&[9]), None);
        assert_eq!(reported(&[]), None);
    }
}
