//! Says what the users of Kafka and ZooKeeper may do. The roles' `jaas.conf.j2` define them.
//!
//! ZooKeeper stores the ACLs of both. Writing Kafka's there needs no broker, so they are usually in
//! place before the first one starts. Without them, Kafka denies everything but its super users.

use serde_json::json;
use zookeeper_client::{Acl, Acls, Client, CreateMode, CreateOptions, Error, Permission};

const TOPIC: &str = "video-blocks";
/// The users and their operations on the topic. `Read` and `Write` imply `Describe`.
const TOPIC_GRANTS: [(&str, &str); 5] = [
    ("producer", "Create"),
    ("producer", "Write"),
    ("driver", "Create"),
    ("driver", "Read"),
    ("worker", "Read"),
];

const TOPIC_ACLS_PATH: &str = "/kafka-acl/Topic";
const ACL_CHANGES_PATH: &str = "/kafka-acl-changes";
const SPARK_PATH: &str = "/spark";

/// Only clients that have logged in get as far as an ACL, so `anyone` means these.
const USERS_READ: Acl = Acl::new_const(Permission::READ, "world", "anyone");
static KAFKA_ONLY: [Acl; 1] = [Acl::new_const(Permission::ALL, "sasl", "kafka")];
static SPARK_ONLY: [Acl; 1] = [Acl::new_const(Permission::ALL, "sasl", "spark")];

/// Returns the options for a znode that only the brokers may use.
pub(super) fn for_kafka(mode: CreateMode) -> CreateOptions<'static> {
    mode.with_acls(Acls::new(&KAFKA_ONLY))
}

/// Sets all ACLs, as ZooKeeper's super user. It is safe to repeat, also after an error.
pub async fn apply(client: &Client) -> anyhow::Result<()> {
    grant_topic(client).await?;

    // This comes before the root is closed, because then a master can no longer create it.
    client.mkdir(SPARK_PATH, &CreateMode::Persistent.with_acls(Acls::new(&SPARK_ONLY))).await?;
    client.set_acl(SPARK_PATH, &SPARK_ONLY, None).await?;

    // Kafka's znodes are children of the root, and it sets their ACLs itself.
    let brokers = Acl::new_const(Permission::CREATE | Permission::DELETE, "sasl", "kafka");
    client.set_acl("/", &[brokers, USERS_READ], None).await?;
    for path in ["/zookeeper", "/zookeeper/quota"] {
        client.set_acl(path, &[USERS_READ], None).await?;
    }
    Ok(())
}

/// Stores the topic's ACLs and notifies the brokers, in the format of Kafka's `AclAuthorizer`.
async fn grant_topic(client: &Client) -> anyhow::Result<()> {
    let entries = TOPIC_GRANTS.map(|(user, operation)| {
        json!({
            "principal": format!("User:{user}"),
            "permissionType": "Allow",
            "operation": operation,
            "host": "*",
        })
    });
    let record = serde_json::to_vec(&json!({"version": 1, "acls": entries}))?;
    let path = format!("{TOPIC_ACLS_PATH}/{TOPIC}");
    let persistent = for_kafka(CreateMode::Persistent);

    let mut transaction = client.new_multi_writer();
    match client.get_data(&path).await {
        Ok((stored, _)) if stored == record => return Ok(()),
        Ok(_) => transaction.add_set_data(&path, &record, None)?,
        Err(Error::NoNode) => transaction.add_create(&path, &record, &persistent)?,
        Err(error) => return Err(error.into()),
    }
    transaction.add_create(
        &format!("{ACL_CHANGES_PATH}/acl_changes_"),
        format!("Topic:{TOPIC}").as_bytes(),
        &for_kafka(CreateMode::PersistentSequential),
    )?;

    client.mkdir(TOPIC_ACLS_PATH, &persistent).await?;
    client.mkdir(ACL_CHANGES_PATH, &persistent).await?;
    transaction.commit().await?;
    Ok(())
}
