//! Expands `cluster.yaml.j2` into plain CloudFormation.
//!
//! AWS has a transform for loops, but no local test could show what it makes of the template. The
//! expansion here does not depend on `config.yaml`, so every cluster gets the text that was tested.

use minijinja::{Environment, UndefinedBehavior, context};
use vp_store::backup::BACKUP_DAYS;

use crate::batch_access::{MAX_BATCH_KMS_KEYS, MAX_BATCH_PREFIXES};
use crate::error::DeployError;

const SOURCE: &str = include_str!("../cluster.yaml.j2");
/// The template of a new stack, which has only the bucket for the real template.
pub(crate) const BOOTSTRAP: &str = include_str!("../bootstrap.yaml");

/// The template has one parameter for each network of `operators`.
pub(crate) const MAX_OPERATOR_NETWORKS: usize = 5;

/// How many seconds a job is delayed if each Lambda fails once. This is the sum of the queues'
/// visibility timeouts, for which SQS hides the message of a failed invocation.
pub const REDELIVERY_S: u64 = 1140;

/// Returns the template exactly as CloudFormation gets it.
///
/// # Errors
/// Fails only if the source that is built into this binary is not valid Jinja.
pub fn render() -> Result<String, DeployError> {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.add_global("backup_days", BACKUP_DAYS);
    environment.add_global("max_batch_prefixes", MAX_BATCH_PREFIXES);
    environment.add_global("max_batch_kms_keys", MAX_BATCH_KMS_KEYS);
    let expanded = environment
        .render_str(SOURCE, context! { max_operator_networks => MAX_OPERATOR_NETWORKS })
        .map_err(|error| DeployError::unusable("the template", &error))?;

    // Comments and blank lines are dropped, so that editing them does not change a stack.
    let has_content = |line: &&str| !line.trim().is_empty() && !line.trim().starts_with('#');
    Ok(expanded.lines().filter(has_content).flat_map(|line| [line, "\n"]).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::{Map, Value};
    use vp_jobs::event::Batch;

    use super::*;

    /// Returns the properties of each resource of a type, by name. The parser drops tags, so
    /// `!Ref Vpc` becomes `Vpc`.
    fn find_resources(resource_type: &str) -> Map<String, Value> {
        let template: Value = vp_common::parse_yaml(&render().unwrap()).unwrap();
        let resources = template["Resources"].as_object().unwrap().iter();
        resources
            .filter(|(_, resource)| resource["Type"] == resource_type)
            .map(|(name, resource)| (name.clone(), resource["Properties"].clone()))
            .collect()
    }

    /// With another name, CloudFormation would replace the bucket.
    #[test]
    fn the_template_keeps_the_bucket_of_the_bootstrap_template() {
        let bootstrap: Value = vp_common::parse_yaml(BOOTSTRAP).unwrap();
        let name = &bootstrap["Resources"]["ClusterBucket"]["Properties"]["BucketName"];
        assert!(name.is_string());
        assert_eq!(&find_resources("AWS::S3::Bucket")["ClusterBucket"]["BucketName"], name);
    }

    #[test]
    fn the_only_lambda_without_a_sandbox_has_no_permissions_and_is_outside_the_vpc() {
        let mut lambdas = find_resources("AWS::Lambda::Function");
        lambdas.retain(|_, lambda| lambda.to_string().contains("VP_SANDBOX"));
        assert!(lambdas.keys().eq(["ProbeLambda"]));

        let probe = &lambdas["ProbeLambda"];
        assert!(probe["VpcConfig"].is_null());
        assert_eq!(probe["TenancyConfig"]["TenantIsolationMode"], "PER_TENANT");
        assert!(probe["Environment"]["Variables"].as_object().unwrap().len() == 2);
        assert_eq!(probe["Role"][1], "ProbeRole.Arn");

        let role = &find_resources("AWS::IAM::Role")["ProbeRole"];
        assert!(role.as_object().unwrap().keys().eq(["AssumeRolePolicyDocument"]));
        let mentions = render().unwrap().matches("ProbeRole").count();
        assert_eq!(mentions, 2, "only its definition and its Lambda may name the role");
    }

    /// CloudFormation replaces other characters than ASCII, and adds a missing line feed at the
    /// end. `cloud diff` would then always report another template.
    #[test]
    fn cloudformation_returns_the_template_unchanged() {
        let template = render().unwrap();
        assert_eq!(template.lines().find(|line| !line.is_ascii()), None);
        assert!(template.ends_with('\n'));
    }

    #[test]
    fn all_versions_expire_and_only_those_of_churned_keys_do_so_early() {
        let mut early_prefixes = Vec::new();
        for (name, bucket) in find_resources("AWS::S3::Bucket") {
            assert_eq!(bucket["VersioningConfiguration"]["Status"], "Enabled", "{name}");
            let rules = bucket["LifecycleConfiguration"]["Rules"].as_array().unwrap();
            let (general, others) = rules.split_first().unwrap();
            assert!(general["Prefix"].is_null() && general["ExpiredObjectDeleteMarker"] == true);
            assert_eq!(general["NoncurrentVersionExpiration"]["NoncurrentDays"], BACKUP_DAYS);

            for rule in others.iter().filter(|rule| rule["NoncurrentVersionExpiration"].is_object())
            {
                early_prefixes.push(rule["Prefix"].clone());
            }
        }
        assert_eq!(
            early_prefixes,
            [
                "status.json",
                "history.json",
                "web/usage/",
                "web/notices/",
                "open/",
                "driver/",
                "archive/",
                "references/",
                "batch-state/",
                "exports/",
                "work/",
                "originals/"
            ]
        );
    }

    #[test]
    fn no_role_has_a_right_to_the_backup_or_to_the_settings_of_a_bucket() {
        let erase_originals = serde_json::json!({
            "Effect": "Allow",
            "Action": "s3:DeleteObjectVersion",
            "Resource": "${ResultsBucket.Arn}/originals/*",
        });
        let harmless = [
            "s3:AbortMultipartUpload",
            "s3:DeleteObject",
            "s3:GetObject",
            "s3:ListBucket",
            "s3:ListMultipartUploadParts",
            "s3:PutObject",
            "secretsmanager:GetSecretValue",
        ];
        for (name, policy) in find_resources("AWS::IAM::RolePolicy") {
            for statement in policy["PolicyDocument"]["Statement"].as_array().unwrap() {
                if name == "CorePolicy" && *statement == erase_originals {
                    continue;
                }

                // A statement inside `!If` comes after the name of its condition.
                let actions = &statement.get(1).unwrap_or(statement)["Action"];
                for action in
                    actions.as_array().map_or(std::slice::from_ref(actions), Vec::as_slice)
                {
                    let action = action.as_str().unwrap();
                    let (service, _) = action.split_once(':').expect("no role may do everything");
                    let is_critical = ["iam", "s3", "secretsmanager"].contains(&service);
                    assert!(!is_critical || harmless.contains(&action), "{name}: {action}");
                }
            }
        }
    }

    #[test]
    fn only_the_roles_of_a_batch_may_use_its_kms_keys_and_only_through_s3() {
        use serde_json::json;

        let condition =
            json!({"StringEquals": {"kms:ViaService": "s3.${AWS::Region}.amazonaws.com"}});
        for (name, policy) in find_resources("AWS::IAM::RolePolicy") {
            let actions = match name.as_str() {
                "WorkersPolicy" => json!(["kms:Decrypt", "kms:GenerateDataKey"]),
                "IngestPolicy" => json!("kms:Decrypt"),
                _ => {
                    assert!(!policy.to_string().contains("kms:"), "{name}");
                    continue;
                }
            };

            let statements = policy["PolicyDocument"]["Statement"].as_array().unwrap();
            for number in 1..=MAX_BATCH_KMS_KEYS {
                let grant = json!({
                    "Effect": "Allow",
                    "Action": actions,
                    "Resource": format!("KmsKey{number}"),
                    "Condition": condition,
                });
                let expected = json!([format!("HasKmsKey{number}"), grant, "AWS::NoValue"]);
                assert!(statements.contains(&expected), "{name}: {expected}");
            }
        }
    }

    #[test]
    fn with_a_certificate_rtmps_replaces_rtmp() {
        use serde_json::json;
        use vp_common::ports::{RTMP_PORT, RTMPS_PORT};

        let listener = &find_resources("AWS::ElasticLoadBalancingV2::Listener")["RtmpListener"];
        assert_eq!(listener["Protocol"], json!(["HasCertificate", "TLS", "TCP"]));

        let rule = &find_resources("AWS::EC2::SecurityGroupIngress")["RtmpPublishers"];
        for port in [&listener["Port"], &rule["FromPort"], &rule["ToPort"]] {
            assert_eq!(*port, json!(["HasCertificate", RTMPS_PORT, RTMP_PORT]));
        }
    }

    #[test]
    fn the_time_for_redeliveries_covers_all_queues() {
        let queues = find_resources("AWS::SQS::Queue");
        let timeouts = queues.values().map(|queue| queue["VisibilityTimeout"].as_u64().unwrap());
        assert_eq!(timeouts.sum::<u64>(), REDELIVERY_S);
    }

    #[test]
    fn each_lambda_in_the_vpc_gets_an_empty_batch_every_day() {
        let rule = &find_resources("AWS::Events::Rule")["KeepActive"];
        assert_eq!(rule["ScheduleExpression"], "rate(1 day)");
        let targets = rule["Targets"].as_array().unwrap();

        let mut permissions = find_resources("AWS::Lambda::Permission");
        permissions.retain(|_, permission| permission["SourceArn"] == "KeepActive.Arn");
        let mut lambdas = find_resources("AWS::Lambda::Function");
        lambdas.retain(|_, lambda| lambda["VpcConfig"].is_object());
        assert_eq!(lambdas.len(), targets.len());

        for name in lambdas.keys() {
            let arn = format!("{name}.Arn");
            let target = targets.iter().find(|target| target["Arn"] == arn).expect(name);
            let batch: Batch = serde_json::from_str(target["Input"].as_str().unwrap()).unwrap();
            assert!(batch.messages.is_empty());
            assert!(permissions.values().any(|permission| permission["FunctionName"] == *name));
        }
    }
}
