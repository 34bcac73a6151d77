//! The initial members, from `--initial-cluster` and `--initial-advertise-peer-urls`.
//!
//! As in etcd, the flags are validated only when the member has no data, because they may be stale afterwards.

use std::net::SocketAddr;

use keelson_proto::etcd::etcdserverpb as pb;

use super::{ConfigError, refuse};
use crate::flags::Flags;
use crate::member::genesis::member_id;
use crate::service::cluster::is_url;

/// What the flags say of the members.
#[derive(Debug, Clone)]
pub struct Initial {
    name: String,
    /// `NAME=URL` pairs.
    cluster: String,
    /// Where this member tells others to come; sorted.
    pub peer_urls: Vec<String>,
    pub token: String,
}

/// The initial members.
#[derive(Debug, Clone, PartialEq)]
pub struct Members {
    pub all: Vec<pb::Member>,
    /// The one this is.
    pub own: u64,
}

impl Initial {
    /// Takes the flags as they are.
    pub fn new(flags: &Flags, mut peer_urls: Vec<String>) -> Self {
        peer_urls.sort();
        let given = flags.initial_cluster.clone().filter(|text| !text.is_empty());
        Self {
            cluster: given.unwrap_or_else(|| {
                let pairs = peer_urls.iter().map(|url| format!("{}={url}", flags.name));
                pairs.collect::<Vec<_>>().join(",")
            }),
            name: flags.name.clone(),
            peer_urls,
            token: flags.initial_cluster_token.clone(),
        }
    }

    /// The members, this one among them.
    pub fn members(&self) -> Result<Members, ConfigError> {
        let wrong = |what: String| refuse("initial-cluster", &self.cluster, what);
        let mut all: Vec<pb::Member> = Vec::new();
        for pair in self
            .cluster
            .split(',')
            .map(str::trim)
            .filter(|pair| !pair.is_empty())
        {
            let Some((name, url)) = pair.split_once('=') else {
                return wrong(format!("{pair} is not NAME=URL"));
            };
            if !is_url(url) {
                return wrong(format!("{url} is not a peer URL"));
            }
            match all.iter_mut().find(|member| member.name == name) {
                Some(member) => member.peer_ur_ls.push(url.to_owned()),
                None => all.push(pb::Member {
                    name: name.to_owned(),
                    peer_ur_ls: vec![url.to_owned()],
                    ..Default::default()
                }),
            }
        }
        for member in &mut all {
            member.peer_ur_ls.sort();
            member.id = member_id(&member.peer_ur_ls, &self.token, b"");
        }
        let Some(me) = all.iter().find(|member| member.name == self.name) else {
            return wrong(format!("has no member named {} (--name)", self.name));
        };
        let own = me.id;
        // A member publishes its name itself once it has started; until then it is known not to have.
        for member in &mut all {
            member.name.clear();
        }
        Ok(Members { all, own })
    }

    /// Refuses a list that has this member elsewhere than it says itself. Names are looked up, which may take a while.
    pub fn check_own_urls(&self, members: &Members) -> Result<(), ConfigError> {
        let listed = members.own_urls();
        if are_same(listed, &self.peer_urls, look_up) {
            return Ok(());
        }
        let what = format!(
            "lists {listed:?} for this member, but --initial-advertise-peer-urls is {:?}",
            self.peer_urls
        );
        refuse("initial-cluster", &self.cluster, what)
    }
}

impl Members {
    /// Peer URLs of this member; sorted.
    pub fn own_urls(&self) -> &[String] {
        let own = self.all.iter().find(|member| member.id == self.own);
        own.map_or(&[], |member| &member.peer_ur_ls)
    }

    /// The other ones.
    pub fn others(&self) -> impl Iterator<Item = &pb::Member> {
        self.all.iter().filter(|member| member.id != self.own)
    }
}

/// Whether URLs lead to the same places: each of one side to one of the other.
pub fn are_same(ours: &[String], theirs: &[String], look_up: impl Fn(&str) -> Vec<SocketAddr>) -> bool {
    let meets = |one: &String, other: &String| {
        if one == other {
            return true;
        }
        let split = |url: &str| {
            url.split_once("://")
                .map(|(scheme, rest)| (scheme.to_owned(), look_up(rest)))
        };
        match (split(one), split(other)) {
            (Some((scheme, places)), Some((other_scheme, others))) => {
                scheme == other_scheme && places.iter().any(|place| others.contains(place))
            }
            _ => false,
        }
    };
    let all = |ours: &[String], theirs: &[String]| {
        ours.iter()
            .all(|one| theirs.iter().any(|other| meets(one, other)))
    };
    ours.len() == theirs.len() && all(ours, theirs) && all(theirs, ours)
}

/// The addresses of `HOST:PORT`; none when there is no such name.
pub fn look_up(place: &str) -> Vec<SocketAddr> {
    keelson_base::dial::lookup_blocking(place.trim_end_matches('/')).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    #[test]
    fn members_agree_on_ids_and_a_wrong_list_is_refused() {
        let list = "--initial-cluster a=http://h1:2380,b=http://h2:2380";
        let initial = |line: &str| config(&format!("{line} {list}")).unwrap().initial;
        let members = |name: &str| initial(&format!("--name {name}")).members();
        let (a, b) = (members("a").unwrap(), members("b").unwrap());
        assert_eq!(a.all, b.all);
        assert_ne!(a.own, b.own);
        assert!(members("c").is_err());
        for (host, is_right) in [("h1", true), ("h3", false)] {
            let initial = initial(&format!(
                "--name a --initial-advertise-peer-urls http://{host}:2380"
            ));
            let checked = initial.check_own_urls(&initial.members().unwrap());
            assert_eq!(checked.is_ok(), is_right, "{host}");
        }
    }

    #[test]
    fn host_names_match_their_addresses() {
        let look_up = |place: &str| match place {
            "node:1" => vec!["10.0.0.1:1".parse().unwrap(), "[fd::1]:1".parse().unwrap()],
            other => other.parse().into_iter().collect(),
        };
        let urls = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        for (ours, theirs, same) in [
            ("http://node:1", "http://10.0.0.1:1", true),
            ("http://node:1", "http://[fd::1]:1", true),
            ("http://node:1", "https://10.0.0.1:1", false),
            ("http://node:1", "http://10.0.0.1:2", false),
            ("http://nowhere:1", "http://elsewhere:1", false),
            (
                "http://node:1 http://10.0.0.2:1",
                "http://10.0.0.2:1 http://10.0.0.1:1",
                true,
            ),
            ("http://node:1 http://10.0.0.2:1", "http://10.0.0.1:1", false),
            (
                "http://node:1 http://10.0.0.1:1",
                "http://10.0.0.1:1 http://10.0.0.2:1",
                false,
            ),
        ] {
            assert_eq!(
                are_same(&urls(ours), &urls(theirs), look_up),
                same,
                "{ours} {theirs}"
            );
        }
    }
}
