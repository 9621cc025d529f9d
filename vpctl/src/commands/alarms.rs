//! `alarms` sets the webhook, tests the delivery, and prints runbooks.

use reqwest::Url;
use serde_json::json;
use vp_aws::secrets::Secrets;
use vp_deploy::cluster::{Client, Cluster};
use vp_proto::v1::TestAlarmRequest;

use super::mutations::print_accepted;
use crate::arguments::AlarmsCommand;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;
use crate::view;

/// The runbooks are built in, so that they match this version and need no network.
const RUNBOOKS: &str = include_str!("../../../docs/operating/runbooks.md");

pub async fn run(
    context: &Context,
    connect: impl Fn() -> Result<Cluster, Failure>,
    screen: &Screen,
    command: AlarmsCommand,
) -> Exit {
    match command {
        AlarmsCommand::Webhook { url, remove } => {
            let url = url.as_deref().map(parse_url).transpose()?;
            let name = vp_common::keys::alarm_webhook(&connect()?.status().await?.cluster);
            let secrets = Secrets::new(context.session().await?.shared());
            let current = update_webhook(&secrets, &name, url, remove).await?;
            print_webhook(screen, current)
        }
        AlarmsCommand::Test => {
            let request = TestAlarmRequest {};
            let accepted = connect()?.call_leader("test", Client::test_alarm, request).await?;
            print_accepted(screen, "alarms test", vp_cluster::CLUSTER, accepted)
        }
        AlarmsCommand::Runbook { alarm } => {
            let text = find_runbook(&alarm)?;
            view::show(screen, &json!({"alarm": alarm, "text": text}), text)
        }
    }
}

fn parse_url(text: &str) -> Result<Url, Failure> {
    let url = Url::parse(text).ok().filter(|url| ["http", "https"].contains(&url.scheme()));
    url.ok_or_else(|| Failure::Usage("the webhook must be an https:// or http:// URL".to_owned()))
}

/// Makes the requested change, if any, and returns the URL that is in force.
async fn update_webhook(
    secrets: &Secrets,
    name: &str,
    new_url: Option<Url>,
    remove: bool,
) -> Result<Option<Url>, Failure> {
    if remove {
        secrets.delete(name).await?;
        return Ok(None);
    }
    if let Some(url) = new_url {
        secrets.put(name, url.as_str()).await?;
        return Ok(Some(url));
    }
    match secrets.get(name).await {
        Err(error) if error.is_not_found() => Ok(None),
        text => parse_url(&text?).map(Some),
    }
}

/// Prints only the origin, because the rest of the URL may contain a token.
fn print_webhook(screen: &Screen, url: Option<Url>) -> Exit {
    let origin = url.map(|url| url.origin().ascii_serialization());
    let text = match &origin {
        Some(origin) => format!("alarms go to {origin}; try it with `vpctl alarms test`\n"),
        None => "there is no webhook; set one with `vpctl alarms webhook URL`\n".to_owned(),
    };
    view::show(screen, &json!({"origin": origin}), &text)
}

fn find_runbook(alarm: &str) -> Result<&'static str, Failure> {
    let sections = RUNBOOKS.split("\n## ").skip(1).filter_map(|text| text.split_once("\n\n"));
    if let Some((_, text)) = sections.clone().find(|(code, _)| *code == alarm) {
        return Ok(text);
    }

    let codes: Vec<_> = sections.map(|(code, _)| code).collect();
    let advice = format!("name one of these: {}", codes.join(", "));
    Err(Failure::with_advice(format!("there is no alarm {alarm:?}"), advice))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::arguments::Arguments;

    #[test]
    fn a_runbook_is_one_section_and_an_unknown_name_lists_the_others() {
        let text = find_runbook("brake_on").unwrap();
        assert!(text.contains("vpctl brake release") && !text.contains("## "), "{text}");
        assert!(find_runbook("brake").unwrap_err().next_step().unwrap().contains("s3_failing"));
    }

    #[test]
    fn every_command_in_the_runbooks_is_valid() {
        for command in RUNBOOKS.split('`').filter(|text| text.starts_with("vpctl ")) {
            if let Err(error) = Arguments::try_parse_from(command.split_whitespace()) {
                panic!("{command}: {error}");
            }
        }
    }
}
