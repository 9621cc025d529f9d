//! Runs probes and delivers alarms (docs/operating/alarms.md). `vp_cluster::alarms` makes the
//! decisions. Delivery does not use S3, because it must work while S3 is the problem.

mod delivery;
mod messages;
mod probes;
mod webhook;

use std::sync::Arc;

use vp_aws::{Session, queues::Queues, s3::ObjectStore, secrets::Secrets, topics::Topics};

use self::{delivery::Destination, webhook::Webhook};
use crate::leader::Leader;

/// Runs the probes and the deliveries for ever. They act only while this coordinator leads.
pub async fn run(leader: Arc<Leader>, session: Session) {
    let user_data = &leader.settings.user_data;
    let webhook = Webhook::new(Secrets::new(session.shared()), &user_data.cluster);

    let with_stack_resources = async {
        let Some(resources) = &user_data.alarms else { return };
        let topics = Topics::new(session.shared());
        tokio::join!(
            delivery::deliver(&leader, Destination::Topic(&topics, &resources.topic)),
            delivery::send_heartbeats(&leader, &topics, &resources.heartbeat_topic),
            probes::watch_queues(&leader, Queues::new(session.shared()), &resources.queues),
        );
    };
    tokio::join!(
        Box::pin(with_stack_resources),
        Box::pin(delivery::deliver(&leader, Destination::Webhook(&webhook))),
        Box::pin(webhook.keep_url_fresh(&leader)),
        Box::pin(probes::watch_s3(&leader, ObjectStore::new(&session))),
    );
}
