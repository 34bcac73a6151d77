//! Real input for the decoders: requests, a store's life as commands, pairs, and a snapshot with every bucket.

use std::path::Path;

use keelson_proto::etcd::authpb::{Permission, Role, User};
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::mvccpb::KeyValue;
use keelson_store_disk::RealDisk;
use keelson_store_disk::bbolt::Writer;
use keelson_store_disk::snapshot::{self, Seal};
use keelson_store_mvcc::command::{Command, Op};
use keelson_store_mvcc::compression::Compression;
use prost::Message;

/// One request of each kind, and a command.
pub fn requests() -> Vec<Vec<u8>> {
    let range = pb::RangeRequest {
        key: "a".into(),
        range_end: "b".into(),
        limit: 3,
        sort_order: 1,
        sort_target: 2,
        max_mod_revision: 7,
        ..Default::default()
    };
    let put = pb::PutRequest {
        key: "a".into(),
        value: "v".into(),
        lease: 3,
        prev_kv: true,
        ..Default::default()
    };
    let op = |request| pb::RequestOp {
        request: Some(request),
    };
    let compare = pb::Compare {
        result: 1,
        target: 3,
        key: "a".into(),
        range_end: "b".into(),
        target_union: Some(pb::compare::TargetUnion::Value("x".into())),
    };
    let inner = pb::TxnRequest {
        success: vec![op(pb::request_op::Request::RequestPut(put.clone()))],
        ..Default::default()
    };
    let txn = pb::TxnRequest {
        compare: vec![compare],
        success: vec![op(pb::request_op::Request::RequestTxn(inner))],
        failure: vec![
            op(pb::request_op::Request::RequestRange(range.clone())),
            op(pb::request_op::Request::RequestDeleteRange(
                pb::DeleteRangeRequest {
                    key: "a".into(),
                    ..Default::default()
                },
            )),
        ],
    };
    let watch = pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(
            pb::WatchCreateRequest {
                key: "a".into(),
                filters: vec![0, 1],
                start_revision: 5,
                ..Default::default()
            },
        )),
    };
    let command = Command {
        id: 9,
        user: "ann".to_owned(),
        op: Some(Op::Txn(txn.clone())),
        ..Default::default()
    };
    vec![
        range.encode_to_vec(),
        put.encode_to_vec(),
        txn.encode_to_vec(),
        watch.encode_to_vec(),
        learner().encode_to_vec(),
        permit("app").encode_to_vec(),
        command.encode_to_vec(),
    ]
}

fn learner() -> pb::MemberAddRequest {
    pb::MemberAddRequest {
        peer_ur_ls: vec!["http://127.0.0.1:2380".to_owned()],
        is_learner: true,
    }
}

fn permit(role: &str) -> pb::AuthRoleGrantPermissionRequest {
    pb::AuthRoleGrantPermissionRequest {
        name: role.to_owned(),
        perm: Some(Permission {
            perm_type: 2,
            key: "a".into(),
            range_end: "c".into(),
        }),
    }
}

/// A life of a store: keys with and without a lease, users, members, an alarm, a compaction.
pub fn life() -> Vec<Op> {
    let put = |key: &'static str, lease| pb::PutRequest {
        key: key.into(),
        value: "v".into(),
        lease,
        ..Default::default()
    };
    let txn = pb::TxnRequest {
        success: vec![pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(put("b", 0))),
        }],
        ..Default::default()
    };
    let mut ops = vec![
        Op::LeaseGrant(pb::LeaseGrantRequest { ttl: 5, id: 7 }),
        Op::Put(put("a", 7)),
        Compression::On.command("3.6.0"),
        Op::Txn(txn),
        Op::DeleteRange(pb::DeleteRangeRequest {
            key: "b".into(),
            ..Default::default()
        }),
        Op::Compact(pb::CompactionRequest {
            revision: 3,
            physical: false,
        }),
        Op::RoleAdd(pb::AuthRoleAddRequest { name: "app".into() }),
        Op::RoleGrantPermission(permit("app")),
    ];
    for (user, role) in [("root", "root"), ("ann", "app")] {
        ops.push(Op::UserAdd(pb::AuthUserAddRequest {
            name: user.into(),
            ..Default::default()
        }));
        ops.push(Op::UserGrantRole(pb::AuthUserGrantRoleRequest {
            user: user.into(),
            role: role.into(),
        }));
    }
    ops.extend([
        Op::LeaseRevoke(pb::LeaseRevokeRequest { id: 7 }),
        Op::Alarm(pb::AlarmRequest {
            action: 1,
            member_id: 1,
            alarm: 1,
        }),
        Op::AuthEnable(pb::AuthEnableRequest {}),
    ]);
    ops
}

/// A pair that differs from all others.
pub fn pair(number: u8) -> KeyValue {
    KeyValue {
        key: vec![b'k', number].into(),
        value: vec![number; usize::from(number) * 5].into(),
        create_revision: 2,
        mod_revision: 2 + i64::from(number),
        version: 1,
        lease: 0,
    }
}

/// A snapshot: written to a file, and read from there.
pub fn database(path: &Path) -> Vec<u8> {
    let role = Role {
        name: "app".into(),
        key_permission: permit("app").perm.into_iter().collect(),
    };
    let user = User {
        name: "ann".into(),
        password: "$2b$04$hash".into(),
        roles: vec!["app".to_owned()],
        options: None,
    };
    snapshot::write(&RealDisk, path, Seal::Crc32, |writer: &mut Writer| {
        writer.bucket(b"auth")?;
        writer.put(b"authEnabled", &[1])?;
        writer.put(b"authRevision", &5u64.to_be_bytes())?;
        writer.bucket(b"authRoles")?;
        writer.put(b"app", &role.encode_to_vec())?;
        writer.bucket(b"authUsers")?;
        writer.put(b"ann", &user.encode_to_vec())?;
        writer.bucket(b"cluster")?;
        writer.put(b"clusterVersion", b"3.6.0")?;
        writer.bucket(b"key")?;
        for number in 0..60u8 {
            let kv = pair(number);
            let mut key = kv.mod_revision.to_be_bytes().to_vec();
            key.push(b'_');
            key.extend([0; 8]);
            writer.put(&key, &kv.encode_to_vec())?;
        }
        writer.bucket(b"lease")?;
        writer.put(&7u64.to_be_bytes(), &[8, 7, 16, 60])?;
        writer.bucket(b"meta")?;
        writer.put(b"consistent_index", &9u64.to_be_bytes())?;
        writer.bucket(b"members")?;
        writer.put(
            b"2a",
            br#"{"id":42,"peerURLs":["http://h:2380"],"name":"m","isLearner":true}"#,
        )?;
        writer.bucket(b"members_removed")?;
        writer.put(b"2b", b"removed")
    })
    .expect("a temporary directory can be written");
    std::fs::read(path).expect("it was just written")
}

/// A member's own snapshot with compression on.
pub fn packed_database(path: &Path) -> Vec<u8> {
    let state = crate::compression::state(Compression::On, 12);
    crate::compression::write_local(&state, path).expect("a temporary directory can be written");
    std::fs::read(path).expect("it was just written")
}
