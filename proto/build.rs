//! Generates the wire types from `proto/vp/v1/*.proto`; needs `protoc` on the path.

/// The audit log records the fields of these messages.
const AUDITED: &[&str] = &[
    "ConfirmTerminatedRequest",
    "CordonRequest",
    "DeleteVolumeRequest",
    "DrainRequest",
    "FinalizeUpgradeRequest",
    "MoveRequest",
    "PauseRepairsRequest",
    "ResetSlotRequest",
    "ResizeRequest",
    "ScaleGroupRequest",
    "ScaleRequest",
    "SlotRef",
];

/// `vpctl` prints these messages as JSON (docs/reference/json.md), so their fields must not be
/// renamed.
const PRINTED: &[&str] = &["KeptVolume", "Launch"];

fn main() -> std::io::Result<()> {
    let mut builder = tonic_prost_build::configure();
    for message in AUDITED.iter().chain(PRINTED) {
        builder = builder.type_attribute(message, "#[derive(serde::Serialize)]");
    }
    builder = builder.type_attribute("Launch", "#[derive(serde::Deserialize)] #[serde(default)]");
    builder.compile_protos(
        &["common", "enrolment", "agents", "peers", "coordinators", "operators"]
            .map(|file| format!("proto/vp/v1/{file}.proto")),
        &["proto".to_owned()],
    )
}
