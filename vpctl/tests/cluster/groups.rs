//! Tests `explain` and `resize` of a group against a fake coordinator and a fake AWS.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use super::fake_coordinator::{Calls, joining_gate, launch};
use super::*;

/// A leader's status while `core` changes to t3.large.
fn resize_status(phase: ResizePhase, replaced: u32) -> ClusterStatus {
    let from = launch("t3.small");
    let to = launch("t3.large");
    let halt = (phase == ResizePhase::Halted).then(|| "i-0f did not join".into());
    let resize = Some(ResizeStatus { from, to, phase, halt, replaced, of: 2 });
    let groups = vec![GroupStatus { name: "core".into(), resize, ..Default::default() }];
    ClusterStatus {
        revision: 12,
        leader: Some(1),
        answered_by: Some(1),
        groups,
        ..Default::default()
    }
}

fn blocked_status(is_alarm: bool) -> ClusterStatus {
    let mut status = resize_status(ResizePhase::Running, 1);
    status.groups[0].gates = vec![joining_gate("core")];
    status.groups[0].is_alarm = is_alarm;
    status
}

/// Responds as EC2 or CloudFormation. It denies the action `denied`, and records changes.
fn respond_as_aws(stream: &TcpStream, denied: &str, calls: &Calls) {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map(|line| line.unwrap().to_lowercase());
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    let mut form = String::new();
    reader.take(length.parse().unwrap()).read_to_string(&mut form).unwrap();

    let field = |name: &str| {
        let mut fields = form.split('&').filter_map(|field| field.split_once('='));
        fields.find(|(key, _)| key.ends_with(name)).unwrap().1
    };

    let action = field("Action");
    let content = match action {
        _ if action == denied => {
            "<Errors><Error><Code>UnauthorizedOperation</Code></Error></Errors>"
        }
        "DescribeInstances" => {
            "<reservationSet><item><instancesSet><item><instanceId>i-0ab</instanceId>\
             <instanceState><name>running</name></instanceState>\
             </item></instancesSet></item></reservationSet>"
        }
        "DescribeStacks" => {
            "<DescribeStacksResult><Stacks><member><StackStatus>UPDATE_COMPLETE</StackStatus>\
             <Parameters><member><ParameterKey>Other</ParameterKey></member></Parameters>\
             </member></Stacks></DescribeStacksResult>"
        }
        "DescribeStackEvents" => "<DescribeStackEventsResult/>",
        _ => {
            let values = "UsePreviousTemplate 1.ParameterKey 1.ParameterValue 2.ParameterKey \
                          2.ParameterValue 3.ParameterKey 3.UsePreviousValue";
            let values: Vec<&str> = values.split(' ').map(field).collect();
            calls.lock().unwrap().push(values.join(" "));
            "<UpdateStackResult/>"
        }
    };

    let code = if action == denied { 403 } else { 200 };
    let root = if action == denied { "" } else { action };
    let body = format!("<{root}Response>{content}</{root}Response>");
    let head = format!("HTTP/1.1 {code} -\r\nconnection: close\r\ncontent-length: {}", body.len());
    let mut stream = stream;
    write!(stream, "{head}\r\n\r\n{body}").unwrap();
}

/// Prepares `vpctl resize core …`. The returned list receives each call that changes something at
/// the leader or in AWS.
fn prepare_resize(
    options: &str,
    denied: &'static str,
    statuses: Vec<ClusterStatus>,
) -> (Command, Calls) {
    let after_resize = Arc::new(Mutex::new(statuses));
    let (address, calls) = serve(FakeCoordinator { after_resize, ..leader(Health::Healthy) });
    let ec2 = TcpListener::bind("127.38.9.2:0").unwrap();
    let mut command = vpctl(&address, &format!("resize core {options}"));
    command
        .env("AWS_ENDPOINT_URL", format!("http://{}", ec2.local_addr().unwrap()))
        .env("AWS_ENDPOINT_URL_S3", "http://127.38.9.9:1")
        .env("AWS_ACCESS_KEY_ID", "key")
        .env("AWS_SECRET_ACCESS_KEY", "secret");

    let changes = calls.clone();
    std::thread::spawn(move || {
        ec2.incoming().for_each(|stream| respond_as_aws(&stream.unwrap(), denied, &changes));
    });
    (command, calls)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_is_in_the_status_and_is_explained() {
    let (address, calls) =
        serve(FakeCoordinator { status: blocked_status(true), ..Default::default() });
    let status = parse_json(&run(&mut vpctl(&address, "status -o json"), 2, &[]));
    let group = &status["groups"][0];
    assert_eq!((&group["name"], &group["is_alarm"]), (&json!("core"), &json!(true)));
    assert_eq!(group["gates"][0]["reason"], "nodes_joining");
    assert_eq!(
        group["resize"],
        json!({
            "from": {"instance_type": "t3.small", "image": "ami-1"},
            "to": {"instance_type": "t3.large", "image": "ami-1"},
            "phase": "running", "halt": null, "replaced": 1, "of": 2,
        })
    );

    let text = run(&mut vpctl(&address, "explain core"), 0, &[]);
    for expected in ["resize to t3.large: 1 of 2", "Its size is fixed.", "nodes are still joining"]
    {
        assert!(text.contains(expected), "{expected}\n{text}");
    }
    assert_eq!(*calls.lock().unwrap(), ["explain core"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resize_is_recorded_changes_the_stack_and_is_followed_past_a_change_of_leader() {
    // A follower still has an earlier resize, which has halted.
    let follower = ClusterStatus { leader: None, ..resize_status(ResizePhase::Halted, 0) };
    // The first alarm is from before the command.
    let statuses = vec![
        blocked_status(true),
        follower,
        blocked_status(false),
        resize_status(ResizePhase::Done, 2),
    ];
    let (mut command, calls) = prepare_resize("--type t3.large", "", statuses);
    let progress = ["1 of 2 replaced", "nodes are still joining", "waiting for a leader", "2 of 2"];
    assert_eq!(run(&mut command, 0, &progress), "all instances of core are t3.large with ami-1\n");
    assert_eq!(
        *calls.lock().unwrap(),
        [r#"resize core "t3.large" "" false"#, "true CoreImage ami-1 CoreType t3.large Other true"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resize_that_cannot_end_says_why_and_what_to_do() {
    let mut replaced = resize_status(ResizePhase::Running, 0);
    replaced.groups[0].resize.as_mut().unwrap().to = launch("t3.xlarge");
    for (denied, statuses, errors) in [
        ("", vec![resize_status(ResizePhase::Halted, 1)], ["i-0f did not join", "core --undo"]),
        (
            "",
            vec![blocked_status(false), blocked_status(true)],
            ["is blocked, 1 of 2", "core --undo"],
        ),
        ("", vec![replaced], ["another command", "t3.xlarge"]),
        ("UpdateStack", vec![], ["is recorded", "--type t3.large` tries again"]),
    ] {
        run(&mut prepare_resize("--type t3.large", denied, statuses).0, 1, &errors);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resize_without_credentials_or_with_a_refused_type_changes_nothing() {
    for (options, denied, error) in [
        ("--type t3.large", "DescribeInstances", "needs AWS credentials"),
        ("--type t3.nano", "", "t3.nano is too small"),
    ] {
        let (mut command, calls) = prepare_resize(options, denied, Vec::new());
        run(&mut command, 1, &[error]);
        assert!(calls.lock().unwrap().is_empty(), "{options}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resize_is_retried_while_aws_throttles_the_leader() {
    let (mut brief, calls) = prepare_resize("--image ami-throttled-once --no-wait", "", Vec::new());
    run(&mut brief, 0, &[]);
    let attempts = calls.lock().unwrap().iter().filter(|call| call.starts_with("resize")).count();
    assert_eq!(attempts, 2);

    let (mut lasting, _) = prepare_resize("--image ami-always-throttled", "", Vec::new());
    run(&mut lasting, 1, &["resize: Rate exceeded", "again in a minute"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resize_continues_without_the_command() {
    let (mut command, calls) = prepare_resize("--undo --no-wait", "", Vec::new());
    let text = run(&mut command, 0, &[]);
    assert!(text.contains("resize core --type t3.large --image ami-1` follows it"), "{text}");
    assert_eq!(calls.lock().unwrap()[0], r#"resize core "" "" true"#);

    let (mut command, _) = prepare_resize("--type t3.large", "", vec![blocked_status(false)]);
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains("1 of 2 replaced")));
    let interrupt = format!("kill -INT {}", child.id());
    assert!(Command::new("sh").args(["-c", &interrupt]).status().unwrap().success());
    let last = lines.last().unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(130));
    assert!(
        last.starts_with("the resize continues") && last.contains("--type t3.large`"),
        "{last}"
    );
}
