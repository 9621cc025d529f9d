//! Coordinators of two releases must compute equal states from one log, including events and
//! rejections, or the minority stops. So these tests compare the state after a recorded log with a
//! recorded state. After a release, a change that breaks them needs a new version
//! ([`vp_cluster::apply::version`]), and the old rule stays for the old number.
//!
//! The log is `pinned/commands.json`: first each kind of command, action and change, then commands
//! that are rejected. New ones are added at the end. `VP_PIN=1 cargo test --workspace --test rules
//! versions` writes the files again; their diff shows the change.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion, in its helpers too")]

use std::path::PathBuf;

use crate::fixture::{apply_next, coordinators as slots, entry};
use vp_cluster::{
    Action, ClusterState, Command, CoordinatorChange, Group, Halt, Launch, Rejection,
    apply::{
        coordinators,
        requests::apply_idempotent,
        version::{self, LATEST},
    },
};

fn file(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("pinned").join(name)
}

fn history() -> Vec<Command> {
    serde_json::from_str(&std::fs::read_to_string(file("commands.json")).unwrap()).unwrap()
}

/// The state after the history under one version. The request id of command N is `rN`.
fn applied(version: u32) -> ClusterState {
    let mut state = coordinators::build_first_state(slots(1..=3), version);
    for command in history() {
        entry(&mut state, |state, index| {
            let unix_ms = 1_700_000_000_000 + index;
            let request = format!("r{index}");
            apply_idempotent(state, index, unix_ms, Some(&request), &command)
        });
    }
    state
}

/// The bytes that members compare, with line breaks for readable diffs.
fn pinned(name: &str, actual: &impl serde::Serialize) {
    let actual =
        serde_json::to_string(actual).unwrap().replace("},{", "},\n{").replace("},\"", "},\n\"")
            + "\n";
    if std::env::var_os("VP_PIN").is_some() {
        std::fs::write(file(name), &actual).unwrap();
    }
    let recorded = std::fs::read_to_string(file(name)).unwrap();
    let differs = recorded
        .lines()
        .zip(actual.lines())
        .enumerate()
        .find(|(_, (recorded, actual))| recorded != actual);
    assert_eq!(differs, None, "{name}: line, recorded, actual");
    assert_eq!(recorded, actual, "{name}");
}

#[test]
fn a_log_gives_the_same_state_in_every_program_of_a_version() {
    for version in 0..=LATEST {
        pinned(&format!("state-{version}.json"), &applied(version));
    }
}

#[test]
fn commands_are_written_as_they_always_were() {
    pinned("commands.json", &history());
}

/// The names of an enum's variants, from the error for an unknown one.
fn variants<T: serde::de::DeserializeOwned>() -> Vec<String> {
    let error = serde_json::from_str::<T>("\"?\"").err().unwrap().to_string();
    error.split('`').skip(3).step_by(2).map(str::to_owned).collect()
}

#[test]
fn the_history_has_an_accepted_command_of_each_kind() {
    let requests = applied(LATEST).requests;
    let accepted = (1..).zip(history()).filter(|(index, _)| {
        requests.answer(&format!("r{index}")).is_some_and(|answer| answer.rejection.is_none())
    });
    let accepted: Vec<Command> = accepted.map(|(_, command)| command).collect();
    let text = serde_json::to_string(&accepted).unwrap();
    let kinds = [variants::<Command>(), variants::<Action>(), variants::<CoordinatorChange>()];
    assert!(kinds.iter().all(|names| names.len() > 2), "{kinds:?}");
    for kind in kinds.concat() {
        // No binary supports a newer version than the one in force.
        let is_possible = kind != "raise_apply_version";
        let is_listed = [format!("\"{kind}\":{{"), format!(",\"{kind}\",")]
            .iter()
            .any(|form| text.contains(form));
        assert!(!is_possible || is_listed, "{kind}");
    }
}

#[test]
fn a_release_may_run_with_the_version_in_force_or_the_next() {
    let current = 2;
    for (supports, expected) in [
        (1, Err(Rejection::ReleaseTooOld { supports: 1, current })),
        (2, Ok(())),
        (3, Ok(())),
        (4, Err(Rejection::ReleaseTooNew { supports: 4, current })),
    ] {
        assert_eq!(version::check_release(supports, current), expected);
    }
}

#[test]
fn an_upgrade_is_not_finalized_while_instances_are_replaced() {
    let mut state = coordinators::build_first_state(slots(1..=3), LATEST + 1);
    state.apply_version = LATEST;
    let group = Group::Coordinators;
    let launch = |image: &str| Launch { instance_type: "t3.small".into(), image: image.into() };
    let start = Command::StartResize { group, from: launch("a"), to: launch("b") };
    let halt = Command::HaltResize { group, why: Halt::NotJoined { instance: "i-4".into() } };
    let raise = Command::RaiseApplyVersion { to: LATEST + 1 };

    for command in [&start, &halt, &start] {
        apply_next(&mut state, command).unwrap();
        assert_eq!(apply_next(&mut state, &raise), Err(Rejection::ResizeUnfinished(group)));
    }

    apply_next(&mut state, &Command::FinishResize { group }).unwrap();
    assert_eq!(apply_next(&mut state, &raise), Ok(()));
}
