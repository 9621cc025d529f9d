//! The targets for the daemons' messages, files and settings.

use std::path::Path;
use std::sync::LazyLock;

use prost::Message;
use serde::de::DeserializeOwned;
use vp_agent::catalogue;
use vp_agent::generations::StoredGenerations;
use vp_agent::layout::Layout;
use vp_agent::probes::{Expect, latin1};
use vp_agent::settings::{Places, Settings};
use vp_agent::slot::Slot;
use vp_agent::supervisor::process::Record;
use vp_cluster::{ClusterState, coordinators::restore};
use vp_common::imds::Metadata;
use vp_common::snapshot::{Header, sha256};
use vp_coordinator::bootstrap::{disk::IdentityFile, record::ClusterRecord};
use vp_coordinator::controllers::{kafka_records, zookeeper};
use vp_coordinator::raft::Machine as _;
use vp_coordinator::raft::storage::frame::{self, Content};
use vp_coordinator::raft::storage::{applied, snapshot};
use vp_coordinator::state_machine::{ClusterMachine, Entry};
use vp_pki::{Authority, Certificate, Name, Request, SealingKey};
use vp_proto::v1;

use crate::Parser;

pub const TARGETS: &[(&str, Parser)] = &[
    ("agent-generations", agent_generations),
    ("agent-message", agent_message),
    ("agent-user-data", agent_user_data),
    ("applied-state", applied_state),
    ("certificate", |bytes| Certificate::read(bytes).is_ok()),
    ("certificate-name", |bytes| text(bytes, |text| text.parse::<Name>().is_ok())),
    ("certificate-request", |bytes| Request::read(bytes).is_ok()),
    ("cluster-record", json::<ClusterRecord>),
    ("cluster-state", cluster_state),
    ("coordinator-identity", json::<IdentityFile>),
    ("coordinator-message", protobuf::<v1::CoordinatorMessage>),
    ("coordinator-user-data", coordinator_user_data),
    ("desired-set", desired_set),
    ("enroll-request", protobuf::<v1::EnrollRequest>),
    ("join-request", protobuf::<v1::JoinRequest>),
    ("kafka-record", kafka_records::is_known_record),
    ("log-entry", json::<Entry>),
    ("log-frame", log_frame),
    ("operator-request", operator_request),
    ("peer-envelope", peer_envelope),
    ("probe-answer", probe_answer),
    ("process-record", |bytes| Record::read(bytes).is_some()),
    ("role", |bytes| text(bytes, |text| catalogue::parse(text, Path::new("/none")).is_ok())),
    ("s3-event", s3_event),
    ("saved-snapshot", saved_snapshot),
    ("sealed-root", sealed_root),
    ("stored-snapshot", stored_snapshot),
    ("watchdog-datagram", |bytes| vp_agent::watchdog::parse_renewal(bytes).is_some()),
    ("zookeeper-config", |bytes| text(bytes, |text| zookeeper::parse_config(text).is_some())),
];

fn text(bytes: &[u8], parse: impl FnOnce(&str) -> bool) -> bool {
    std::str::from_utf8(bytes).is_ok_and(parse)
}

fn json<T: DeserializeOwned>(bytes: &[u8]) -> bool {
    serde_json::from_slice::<T>(bytes).is_ok()
}

fn protobuf<T: Message + Default>(bytes: &[u8]) -> bool {
    T::decode(bytes).is_ok()
}

fn agent_generations(bytes: &[u8]) -> bool {
    let Ok(memory) = StoredGenerations::decode(bytes) else { return false };
    assert_eq!(StoredGenerations::decode(&memory.encode().unwrap()).unwrap(), memory);
    let slot = Slot::new("kafka", 2).unwrap();
    let next = memory.taking(u64::MAX, u64::MAX, &[(slot.clone(), 41)]).unwrap();
    let known = next.releasing(&slot, 41).known(&slot);
    assert!(known.accepted >= 41 && known.released >= 41);
    true
}

fn agent_message(bytes: &[u8]) -> bool {
    let Ok(message) = v1::AgentMessage::decode(bytes) else { return false };
    if let Some(v1::agent_message::Body::Heartbeat(heartbeat)) = message.body {
        let _ = heartbeat.notice();
        for report in heartbeat.slots {
            let _ = report.slot.as_ref().map(|slot| slot.to_string().parse::<vp_cluster::SlotId>());
            let _ = report.phase();
        }
    }
    true
}

fn agent_user_data(bytes: &[u8]) -> bool {
    let places = Places {
        layout: Layout {
            root: "/r".into(),
            volumes: "/v".into(),
            image: "/i".into(),
            components: "/c".into(),
        },
        imds_endpoint: "http://127.35.1.20:1338".into(),
        has_role_units: false,
    };
    text(bytes, |text| {
        let address = "127.35.1.20".into();
        let user_data = text.into();
        Settings::new(places, Metadata { address, user_data, ..Metadata::default() }).is_ok()
    })
}

/// Replaces the checksum, which would stop nearly every mutation.
fn applied_state(bytes: &[u8]) -> bool {
    let Some(body) = bytes.get(4..) else { return false };
    let found = applied::decode(&[&crc32fast::hash(body).to_le_bytes()[..], body].concat());
    if let Some(found) = &found {
        assert_eq!(applied::decode(&applied::encode(found)).as_ref(), Some(found));
    }
    found.is_some()
}

fn cluster_state(bytes: &[u8]) -> bool {
    let (mut machine, ..) = ClusterMachine::new();
    if machine.restore(bytes).is_err() {
        return false;
    }
    let (mut again, ..) = ClusterMachine::new();
    again.restore(&machine.snapshot()).unwrap();
    assert_eq!(again.state(), machine.state());
    true
}

fn coordinator_user_data(bytes: &[u8]) -> bool {
    text(bytes, |text| {
        let metadata = Metadata { user_data: text.into(), ..Metadata::default() };
        vp_coordinator::settings::Settings::new(metadata, Path::new(""), Path::new("")).is_ok()
    })
}

fn desired_set(bytes: &[u8]) -> bool {
    v1::Desired::decode(bytes).is_ok_and(|desired| {
        let _ = vp_agent::translate::parse_desired(&desired, [].iter());
        true
    })
}

/// All frames of a segment, as at a start.
fn log_frame(bytes: &[u8]) -> bool {
    let mut at = 0;
    let mut sequence = 1;
    loop {
        match frame::read(bytes, at, sequence) {
            Content::Frame { sequence: found, payload, next } => {
                if frame::records(payload).is_err() {
                    return false;
                }
                at = next;
                sequence = found.wrapping_add(1);
            }
            Content::End => return at > 0,
            Content::Torn | Content::Damaged(_) => return false,
        }
    }
}

/// The bytes do not say which request they are, so they are parsed as each of them.
fn operator_request(bytes: &[u8]) -> bool {
    [
        protobuf::<v1::StatusRequest>,
        protobuf::<v1::ExplainRequest>,
        protobuf::<v1::EventsRequest>,
        protobuf::<v1::DrainRequest>,
        protobuf::<v1::CordonRequest>,
        protobuf::<v1::MoveRequest>,
        protobuf::<v1::ScaleRequest>,
        protobuf::<v1::ScaleGroupRequest>,
        protobuf::<v1::ResizeRequest>,
        protobuf::<v1::ExplainGroupRequest>,
        protobuf::<v1::ApplyRequest>,
        protobuf::<v1::PauseRepairsRequest>,
        protobuf::<v1::ReleaseBrakeRequest>,
        protobuf::<v1::ConfirmTerminatedRequest>,
    ]
    .map(|parse: Parser| parse(bytes))
    .contains(&true)
}

fn peer_envelope(bytes: &[u8]) -> bool {
    let Ok(envelope) = v1::Envelope::decode(bytes) else { return false };
    vp_coordinator::raft::peers::decode(&envelope.message).is_some_and(|message| {
        // raft-rs panics here if the type is unknown.
        let _ = message.get_msg_type();
        for entry in &message.entries {
            let _ = entry.get_entry_type();
        }
        true
    })
}

/// The answer of a port, with the patterns of some roles.
fn probe_answer(bytes: &[u8]) -> bool {
    static EXPECTED: LazyLock<[Expect; 3]> = LazyLock::new(|| {
        let zookeeper = "Mode: (?<mode>leader|follower|observer)";
        let kafka = r"(?s)\x00.127[.]20[.]1[.]20\x00\x00\x23\x84";
        let spark = r#""status"\s*:\s*"(?<mode>ALIVE|STANDBY)""#;
        [zookeeper, kafka, spark].map(|pattern| Expect::new(pattern).unwrap())
    });
    let answer: String = latin1(bytes).collect();
    EXPECTED.iter().any(|expected| expected.facts(&answer).is_some())
}

fn s3_event(bytes: &[u8]) -> bool {
    let Ok(body) = serde_json::from_slice(bytes) else { return false };
    let Ok(created) = vp_localcloud::lambda::event::Created::from_webhook(&body, 1_700_000_000_000)
    else {
        return false;
    };
    for one in &created {
        let read = vp_jobs::event::objects(&one.payload("us-east-1").to_string());
        assert_eq!(read[0].key, one.object.key);
    }
    !created.is_empty()
}

/// Corrects the hash, which would stop nearly every mutation. Then restores a cluster.
fn saved_snapshot(bytes: &[u8]) -> bool {
    let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else { return false };
    let Ok(header) = serde_json::from_slice::<Header>(&bytes[..end]) else { return false };
    let state = bytes[end + 1..].strip_suffix(b"\n").unwrap_or(&bytes[end + 1..]);
    let header = serde_json::to_vec(&Header { sha256: sha256(state), ..header }).unwrap();
    let bytes = [&header[..], b"\n", state].concat();
    let Ok((header, state)) = vp_common::snapshot::parse(&bytes) else { return false };
    let Ok(state) = serde_json::from_slice::<ClusterState>(state) else { return false };
    let slots = state.coordinators.slots.clone();
    let index = header.index.saturating_add(restore::INDEX_STEP);
    let restored = restore::restored(state, index, slots, header.saved_unix_ms);
    cluster_state(&serde_json::to_vec(&restored).unwrap())
}

fn sealed_root(bytes: &[u8]) -> bool {
    static KEY: LazyLock<SealingKey> = LazyLock::new(|| {
        SealingKey::from_base64("AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=").unwrap()
    });
    Authority::open("dev", bytes, &KEY).is_ok()
}

/// Corrects the checksum after the first nine bytes.
fn stored_snapshot(bytes: &[u8]) -> bool {
    let Some((head, body)) = bytes.split_at_checked(13) else { return false };
    let bytes = [&head[..9], &crc32fast::hash(body).to_le_bytes(), body].concat();
    let directory = tempfile::tempdir_in("/dev/shm").unwrap();
    std::fs::write(directory.path().join("snapshot"), bytes).unwrap();
    snapshot::read(directory.path()).is_ok_and(|found| found.is_some())
}
