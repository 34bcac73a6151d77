//! The guard against a second cluster, for every command that lets a store serve without the other control nodes.
//!
//! Both clusters would have the same keys, so clients and kubelets would accept either.

use std::net::SocketAddr;

use super::Run;
use super::preflight::{self, Failure};
use crate::engine::Host;
use crate::model::settings::Settings;
use crate::model::store;
use crate::operations::live_cluster::{Endpoint, Search, Server, Sign};
use crate::operations::machine::Machine;

/// What the node would serve, which decides the signs that stop it.
#[derive(Clone, Copy)]
pub(crate) enum Founder<'a> {
    /// The cluster's current data. Servers without a quorum may be fellow survivors. `force` waives the signs that
    /// are no proof.
    Survivor { force: bool, advice: &'static str },
    /// A backup, kept data or an empty store. Any server of the cluster may have newer data.
    Newcomer { run: &'a Run, advice: &'static str },
}

#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("{sign}, so continuing here would create a second cluster: {advice}")]
    Live { sign: String, advice: &'static str },
    #[error(
        "{0}, so continuing here could create a second cluster: reconnect or power off those machines, or pass --force"
    )]
    PerhapsLive(String),
    #[error(
        "{0} leads to the running cluster, so this node would register there: point it at this machine, or pass \
         another --control-plane-endpoint"
    )]
    WouldJoin(String),
}

/// Fails if the signs show a cluster beside which this node must not start another.
pub(crate) fn refuse(signs: &[Sign], founder: Founder<'_>) -> anyhow::Result<()> {
    match founder {
        Founder::Survivor { force, advice } => {
            if let Some(proof) = signs
                .iter()
                .find(|sign| matches!(sign, Sign::Quorum(_) | Sign::Ready(_)))
            {
                let sign = proof.to_string();
                return Err(Refusal::Live { sign, advice }.into());
            }
            match signs.iter().find(|sign| sign.shows_quorum()) {
                Some(sign) if !force => Err(Refusal::PerhapsLive(sign.to_string()).into()),
                _ => Ok(()),
            }
        }
        Founder::Newcomer { run, advice } => {
            let ignored = &run.options.ignore_preflight_errors;
            // Scripts pass `all` out of habit, so only a check's own name waives a server of the cluster.
            let mut named = ignored.clone();
            named.retain(|name| !name.eq_ignore_ascii_case("all"));
            preflight::report(
                signs.iter().filter_map(|sign| failure(sign, advice)).collect(),
                &named,
            )?;
            let used = run.settings.endpoint();
            if signs.contains(&Sign::Answer(Server::Api.at(used.clone()))) {
                return Err(Refusal::WouldJoin(used).into());
            }
            let holders = signs.iter().filter(|sign| matches!(sign, Sign::Holder(_)));
            let failures = holders
                .map(|sign| Failure::new("VirtualIP", format!("{sign}: power it off, or choose a free one")));
            preflight::report(failures.collect(), ignored)
        }
    }
}

/// The check that a server's answer fails. A server that is ready, or has quorum, answers too.
fn failure(sign: &Sign, advice: &str) -> Option<Failure> {
    let Sign::Answer(Endpoint { server, .. }) = sign else {
        return None;
    };
    let step = match server {
        Server::Api => return Some(Failure::new("LiveCluster", format!("{sign}: {advice}"))),
        Server::Member => "repair that node instead, or power it off",
        Server::ExternalEtcd | Server::PlainEtcd => {
            "stop it, or ignore this check by its name to continue without that etcd"
        }
    };
    Some(Failure::new(
        "LiveStore",
        format!("{sign}, and may have newer data: {step}"),
    ))
}

/// Whether this node's member would serve alone once it starts: it knows no other, or it would found an empty store.
pub(crate) fn starts_alone(host: &impl Host, settings: &Settings, others: &[SocketAddr]) -> bool {
    let is_blank = !host.exists(&settings.store_dir().join("member"))
        && !host.exists(&store::id_file(&settings.layout))
        && settings.node.initial_cluster.is_none();
    settings.has_store() && (others.is_empty() || is_blank)
}

/// Guards the phase that starts the store, if the machine has a cluster's keys. `old` are its settings until now.
pub(crate) async fn refuse_init(old: &Settings, run: &Run) -> anyhow::Result<()> {
    let new = &run.settings;
    let mut others = Machine.other_control_nodes(old);
    others.retain(|other| other.ip() != new.node.address);
    if !new.layout.pki_file("ca.crt").exists() || !starts_alone(&Machine, new, &others) {
        return Ok(());
    }
    let is_running = Machine
        .running(new)
        .is_ok_and(|units| units.contains_key("kube-store"));
    if is_running && new.store_dir().join("member").exists() {
        return Ok(());
    }
    let advice = "run 'kubeadm reset' here and join that cluster, or power off its control nodes";
    refuse(
        &Search::of_node(old, new).signs().await,
        Founder::Newcomer { run, advice },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::store_client::Probe;
    use crate::io::files;
    use crate::phase::Options;
    use crate::testing::{control_node, sample};

    const OTHER: &str = "192.0.2.8:6443";

    fn answer(server: Server, address: &str) -> Vec<Sign> {
        vec![Sign::Answer(server.at(address.to_owned()))]
    }

    fn holder() -> Vec<Sign> {
        vec![Sign::Holder([192, 0, 2, 100].into())]
    }

    #[test]
    fn survivor_is_stopped_by_a_quorum_elsewhere_and_force_waives_no_proof() {
        let member = |leader: &str| {
            Sign::of_members(&[Probe {
                leader: leader.to_owned(),
                ..Probe::default()
            }])
        };
        for (signs, expected) in [
            (member("0"), [true, true]),
            (answer(Server::Api, OTHER), [true, true]),
            (answer(Server::Member, OTHER), [true, true]),
            (holder(), [false, true]),
            (vec![Sign::Majority { running: 2, total: 3 }], [false, true]),
            (vec![Sign::Ready(OTHER.to_owned())], [false, false]),
            (member("a1"), [false, false]),
        ] {
            let passes =
                [false, true].map(|force| refuse(&signs, Founder::Survivor { force, advice: "" }).is_ok());
            assert_eq!(passes, expected, "{signs:?}");
        }
    }

    #[test]
    fn only_its_name_waives_a_server_and_never_at_the_endpoint_in_use() {
        for (signs, ignored, expected) in [
            (answer(Server::Api, OTHER), "LiveCluster", true),
            (answer(Server::Api, OTHER), "all", false),
            (answer(Server::Api, OTHER), "LiveStore", false),
            (answer(Server::Member, OTHER), "LiveStore", true),
            (answer(Server::Api, &sample().endpoint()), "LiveCluster", false),
            (holder(), "LiveCluster", false),
            (holder(), "all", true),
        ] {
            let options = Options {
                ignore_preflight_errors: vec![ignored.to_owned()],
                ..Options::default()
            };
            let run = &Run::new(sample(), options);
            let outcome = refuse(&signs, Founder::Newcomer { run, advice: "" });
            assert_eq!(outcome.is_ok(), expected, "{signs:?} {ignored}");
        }
    }

    #[test]
    fn member_starts_alone_without_others_or_without_any_trace_of_them() {
        let ((_dir, mut settings), others) = (control_node(), [OTHER.parse::<SocketAddr>().unwrap()]);
        assert!(starts_alone(&Machine, &settings, &others));
        settings.node.initial_cluster = Some("joined".to_owned());
        assert!(!starts_alone(&Machine, &settings, &others));
        settings.node.initial_cluster = None;
        files::create_dirs(&settings.store_dir().join("member")).unwrap();
        assert!(!starts_alone(&Machine, &settings, &others));
        assert!(starts_alone(&Machine, &settings, &[]));
    }
}
