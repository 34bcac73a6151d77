//! Node ports: a bitmap over the range, in one key that upstream's servers use too.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::RangeInclusive;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use keelson_machinery::{Status, Value};
use keelson_schema::protobuf;
use rand::Rng;
use serde_json::json;

use super::{Held, needs_health_check};
use crate::registry::Backend;
use crate::storage::Written;

/// A refused port: its index in `spec.ports` (past the end for the health check), its number, and the reason.
pub type Refused = (usize, u16, String);

/// Why a Service got no node port.
#[derive(Debug, PartialEq)]
pub(super) enum PortError {
    /// No port is free for the entry with this index.
    Exhausted(usize),
    Refused(Refused),
}

pub(super) const EXHAUSTED: &str = "failed to allocate a nodePort: range is full";
const ALLOCATED: &str = "provided port is already allocated";

/// Allocates node ports.
#[derive(Debug)]
pub struct NodePorts {
    low: u16,
    high: u16,
    key: String,
}

/// Which ports are taken; as upstream's `big.Int`: big-endian bytes, bit 0 is the range's first port.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Bitmap(Vec<u8>);

impl Bitmap {
    pub fn has(&self, bit: usize) -> bool {
        let byte = self
            .0
            .len()
            .checked_sub(1 + bit / 8)
            .and_then(|at| self.0.get(at));
        byte.is_some_and(|byte| byte & (1 << (bit % 8)) != 0)
    }

    pub fn set(&mut self, bit: usize, on: bool) {
        let needed = bit / 8 + 1;
        if self.0.len() < needed {
            let grown = needed - self.0.len();
            self.0.splice(0..0, std::iter::repeat_n(0, grown));
        }
        let at = self.0.len() - needed;
        match on {
            true => self.0[at] |= 1 << (bit % 8),
            false => self.0[at] &= !(1 << (bit % 8)),
        }
    }

    /// Without leading zeros, as `big.Int.Bytes` writes it.
    fn bytes(&self) -> &[u8] {
        let zeros = self.0.iter().take_while(|byte| **byte == 0).count();
        &self.0[zeros..]
    }
}

impl NodePorts {
    pub fn new((low, high): (u16, u16), key: String) -> Self {
        Self { low, high, key }
    }

    /// `30000-32767`.
    pub fn range(&self) -> String {
        format!("{}-{}", self.low, self.high)
    }

    pub(super) fn out_of_range(&self) -> String {
        format!(
            "provided port is not in the valid range. The range of valid ports is {}",
            self.range()
        )
    }

    /// Every port of the range.
    pub fn all(&self) -> RangeInclusive<u16> {
        self.low..=self.high
    }

    /// The port's place in the bitmap; `None`: it is not in the range.
    pub fn bit(&self, port: u16) -> Option<usize> {
        self.all().contains(&port).then(|| usize::from(port - self.low))
    }

    /// The bitmap, and the revision it is of.
    pub async fn read(&self, backend: &Backend) -> Result<(Bitmap, i64), Status> {
        let Some(kv) = backend.store.get(&self.key).await? else {
            return Ok((Bitmap::default(), 0));
        };
        let value: Value = match protobuf::is_framed(&kv.value) {
            true => protobuf::decode(&kv.value).map_err(|error| Status::internal(error.to_string()))?,
            false => {
                serde_json::from_slice(&kv.value).map_err(|error| Status::internal(error.to_string()))?
            }
        };
        let same_range = value["range"] == self.range().as_str();
        let data = STANDARD
            .decode(value["data"].as_str().unwrap_or_default())
            .unwrap_or_default();
        // Another range starts anew; repair fills in what is in use.
        let bitmap = if same_range {
            Bitmap(data)
        } else {
            Bitmap::default()
        };
        Ok((bitmap, kv.mod_revision))
    }

    /// `false`: a conflict.
    pub async fn write(&self, backend: &Backend, bitmap: &Bitmap, revision: i64) -> Result<bool, Status> {
        let value = json!({
            "kind": "RangeAllocation", "apiVersion": "v1", "metadata": {"creationTimestamp": null},
            "range": self.range(), "data": STANDARD.encode(bitmap.bytes()),
        });
        let written = backend
            .store
            .put_if(&self.key, revision, Bytes::from(value.to_string()), 0)
            .await?;
        Ok(matches!(written, Written::Done(_)))
    }

    /// Updates the bitmap, retrying on conflict.
    pub async fn change<T>(
        &self,
        backend: &Backend,
        mut change: impl FnMut(&mut Bitmap) -> T,
    ) -> Result<T, Status> {
        loop {
            let (mut bitmap, revision) = self.read(backend).await?;
            let before = bitmap.clone();
            let outcome = change(&mut bitmap);
            if bitmap == before || self.write(backend, &bitmap, revision).await? {
                return Ok(outcome);
            }
        }
    }

    /// Fills in the node ports a Service needs; ports asked for are taken as they are.
    pub async fn give(
        &self,
        backend: &Backend,
        service: &mut Value,
        before: &Held,
        dry_run: bool,
        taken: &mut Held,
    ) -> Result<Result<(), Refused>, Status> {
        let given = self.allocate(backend, service, before, dry_run, taken).await?;
        Ok(given.map_err(|error| match error {
            PortError::Exhausted(index) => (index, 0, EXHAUSTED.to_owned()),
            PortError::Refused(refused) => refused,
        }))
    }

    /// As [`Self::give`], with a typed error.
    pub(super) async fn allocate(
        &self,
        backend: &Backend,
        service: &mut Value,
        before: &Held,
        dry_run: bool,
        taken: &mut Held,
    ) -> Result<Result<(), PortError>, Status> {
        let mut planned = Ok((service.clone(), Vec::new()));
        if dry_run {
            let (mut bitmap, _) = self.read(backend).await?;
            planned = self.plan(service, before, &mut bitmap);
        } else {
            self.change(backend, |bitmap| {
                let untouched = bitmap.clone();
                planned = self.plan(service, before, bitmap);
                if planned.is_err() {
                    *bitmap = untouched;
                }
            })
            .await?;
        }
        Ok(planned.map(|(given, ports)| {
            *service = given;
            if !dry_run {
                taken.ports.extend(ports);
            }
        }))
    }

    /// The Service with its ports, and those that were taken for it.
    fn plan(
        &self,
        service: &Value,
        before: &Held,
        bitmap: &mut Bitmap,
    ) -> Result<(Value, Vec<u16>), PortError> {
        let mut service = service.clone();
        let spec = &mut service["spec"];
        let takes_ports = spec["type"] == "NodePort"
            || (spec["type"] == "LoadBalancer" && spec["allocateLoadBalancerNodePorts"] != false);
        let (mut own, mut taken) = (before.ports.iter().copied().collect::<HashSet<u16>>(), Vec::new());
        let mut take = |bitmap: &mut Bitmap, wanted: u16, index: usize| -> Result<u16, PortError> {
            if wanted != 0 && own.contains(&wanted) {
                return Ok(wanted);
            }
            let port = match wanted {
                0 => self.free(bitmap).ok_or(PortError::Exhausted(index))?,
                port => match self.bit(port) {
                    None => {
                        return Err(PortError::Refused((index, port, self.out_of_range())));
                    }
                    Some(bit) if bitmap.has(bit) => {
                        return Err(PortError::Refused((index, port, ALLOCATED.to_owned())));
                    }
                    Some(_) => port,
                },
            };
            if let Some(bit) = self.bit(port) {
                bitmap.set(bit, true);
            }
            own.insert(port);
            taken.push(port);
            Ok(port)
        };
        let is_new = *before == Held::default();
        if is_new {
            check_sharing(spec).map_err(PortError::Refused)?;
        }
        let count = spec["ports"].as_array().map_or(0, Vec::len);
        let mut given = Given::default();
        // Requested ports go first, so that a random choice cannot take them.
        for asked in [true, false] {
            for index in (0..count).filter(|_| takes_ports || asked) {
                let wanted = node_port(&spec["ports"][index]);
                if (wanted != 0) == asked {
                    let wanted = if asked || !is_new {
                        wanted
                    } else {
                        given.shared_with(&spec["ports"][index])
                    };
                    spec["ports"][index]["nodePort"] = take(bitmap, wanted, index)?.into();
                    given.add(&spec["ports"][index]);
                }
            }
            // A number that is no port stays, so that validation reports it.
            if let Ok(wanted) = u16::try_from(spec["healthCheckNodePort"].as_i64().unwrap_or(0))
                && needs_health_check(spec)
                && (wanted != 0) == asked
            {
                spec["healthCheckNodePort"] = take(bitmap, wanted, count)?.into();
            }
        }
        Ok((service, taken))
    }

    /// A free port at random, from the upper part of the range first (KEP-3668's bands).
    fn free(&self, bitmap: &Bitmap) -> Option<u16> {
        let size = usize::from(self.high - self.low) + 1;
        let band = if size <= 16 { 0 } else { (size / 32).clamp(16, 128) };
        let span = size - band;
        let start = rand::rng().random_range(0..span);
        let upper = (0..span).map(|step| band + (start + step) % span);
        upper
            .chain((0..band).rev())
            .find(|bit| !bitmap.has(*bit))
            .and_then(|bit| self.low.checked_add(u16::try_from(bit).ok()?))
    }

    /// Gives ports back.
    pub async fn release(&self, backend: &Backend, ports: &[u16]) -> Result<(), Status> {
        self.change(backend, |bitmap| {
            for bit in ports.iter().filter_map(|port| self.bit(*port)) {
                if bitmap.has(bit) {
                    bitmap.set(bit, false);
                }
            }
        })
        .await
    }
}

/// A port as a Service's port asks for it; 0: any.
fn node_port(port: &Value) -> u16 {
    port["nodePort"]
        .as_u64()
        .and_then(|port| u16::try_from(port).ok())
        .unwrap_or(0)
}

/// The node ports that a Service's entries have so far.
#[derive(Default)]
struct Given {
    by_port: HashMap<Option<u64>, BTreeSet<u16>>,
    with_protocol: HashSet<(u16, Value)>,
}

impl Given {
    fn add(&mut self, entry: &Value) {
        let number = node_port(entry);
        self.by_port
            .entry(entry["port"].as_u64())
            .or_default()
            .insert(number);
        self.with_protocol.insert((number, entry["protocol"].clone()));
    }

    /// The node port that another protocol of the same port already has, or 0. A valid port has at most three entries.
    fn shared_with(&self, entry: &Value) -> u16 {
        let mut numbers = self
            .by_port
            .get(&entry["port"].as_u64())
            .into_iter()
            .flatten()
            .copied()
            .take(3);
        numbers
            .find(|number| !self.with_protocol.contains(&(*number, entry["protocol"].clone())))
            .unwrap_or(0)
    }
}

/// In a new Service, only entries with the same port number can share a node port.
fn check_sharing(spec: &Value) -> Result<(), Refused> {
    let mut users = HashMap::new();
    for (index, port) in spec["ports"].as_array().into_iter().flatten().enumerate() {
        let number = node_port(port);
        if number != 0 && *users.entry(number).or_insert(&port["port"]) != &port["port"] {
            return Err((index, number, ALLOCATED.to_owned()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ports() -> NodePorts {
        NodePorts::new((30000, 30003), "k".to_owned())
    }

    #[test]
    fn the_bitmap_is_a_big_endian_number() {
        let mut bitmap = Bitmap::default();
        bitmap.set(0, true);
        bitmap.set(9, true);
        assert_eq!(bitmap.bytes(), [2, 1]);
        assert!(bitmap.has(9) && !bitmap.has(8) && !bitmap.has(100));
        bitmap.set(9, false);
        assert_eq!(bitmap.bytes(), [1]);
    }

    #[test]
    fn asked_for_ports_come_first_and_the_rest_is_free_ones() {
        let service =
            json!({"spec": {"type": "NodePort", "ports": [{"port": 80}, {"port": 81, "nodePort": 30002}]}});
        let mut bitmap = Bitmap::default();
        let (given, taken) = ports().plan(&service, &Held::default(), &mut bitmap).unwrap();
        assert_eq!(given["spec"]["ports"][1]["nodePort"], 30002);
        assert_ne!(given["spec"]["ports"][0]["nodePort"], 30002);
        assert_eq!(taken.len(), 2);
        let again = ports().plan(&service, &Held::default(), &mut bitmap).unwrap_err();
        assert_eq!(again, PortError::Refused((1, 30002, ALLOCATED.to_owned())));
        let own = Held::by(&given);
        let (same, taken) = ports().plan(&given, &own, &mut bitmap).unwrap();
        assert_eq!((same, taken.len()), (given, 0));
    }

    #[test]
    fn ports_out_of_range_and_full_ranges_are_refused() {
        let asks = |port: u16| json!({"spec": {"type": "NodePort", "ports": [{"nodePort": port}]}});
        let outside = ports()
            .plan(&asks(80), &Held::default(), &mut Bitmap::default())
            .unwrap_err();
        assert!(
            matches!(&outside, PortError::Refused((0, 80, why)) if why.contains("30000-30003")),
            "{outside:?}"
        );
        let mut full = Bitmap(vec![0xff]);
        let none = ports().plan(&asks(0), &Held::default(), &mut full).unwrap_err();
        assert_eq!(none, PortError::Exhausted(0));
    }

    #[test]
    fn random_node_port_is_never_the_requested_health_check_port() {
        let service = json!({"spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Local",
    "healthCheckNodePort": 30000, "ports": [{"port": 80}]}});
        let only_first_free = &mut Bitmap(vec![0b1110]);
        let planned = ports().plan(&service, &Held::default(), only_first_free);
        assert_eq!(planned.unwrap_err(), PortError::Exhausted(0));
    }
}
