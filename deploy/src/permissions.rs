//! The IAM permissions that a deployment needs to create its resources. Those to read, tag and
//! delete them are not listed, because accounts grant them together.

/// Each resource type of the template, with the actions that create it.
const RESOURCE_ACTIONS: [(&str, &str); 33] = [
    ("AutoScaling::AutoScalingGroup", "autoscaling:CreateAutoScalingGroup ec2:RunInstances"),
    ("CloudWatch::Alarm", "cloudwatch:PutMetricAlarm"),
    ("EC2::EIP", "ec2:AllocateAddress"),
    ("EC2::EIPAssociation", "ec2:AssociateAddress"),
    ("EC2::InternetGateway", "ec2:CreateInternetGateway"),
    ("EC2::LaunchTemplate", "ec2:CreateLaunchTemplate"),
    ("EC2::NetworkInterface", "ec2:CreateNetworkInterface"),
    ("EC2::PrefixList", "ec2:CreateManagedPrefixList"),
    ("EC2::Route", "ec2:CreateRoute"),
    ("EC2::RouteTable", "ec2:CreateRouteTable"),
    ("EC2::SecurityGroup", "ec2:CreateSecurityGroup"),
    ("EC2::SecurityGroupIngress", "ec2:AuthorizeSecurityGroupIngress"),
    ("EC2::Subnet", "ec2:CreateSubnet"),
    ("EC2::SubnetRouteTableAssociation", "ec2:AssociateRouteTable"),
    ("EC2::VPC", "ec2:CreateVpc"),
    ("EC2::VPCEndpoint", "ec2:CreateVpcEndpoint"),
    ("EC2::VPCGatewayAttachment", "ec2:AttachInternetGateway"),
    ("ElasticLoadBalancingV2::Listener", "elasticloadbalancing:CreateListener"),
    ("ElasticLoadBalancingV2::LoadBalancer", "elasticloadbalancing:CreateLoadBalancer"),
    ("ElasticLoadBalancingV2::TargetGroup", "elasticloadbalancing:CreateTargetGroup"),
    ("Events::Rule", "events:PutRule events:PutTargets"),
    ("IAM::InstanceProfile", "iam:CreateInstanceProfile iam:AddRoleToInstanceProfile"),
    ("IAM::Role", "iam:CreateRole iam:AttachRolePolicy"),
    ("IAM::RolePolicy", "iam:PutRolePolicy"),
    ("Lambda::EventSourceMapping", "lambda:CreateEventSourceMapping"),
    ("Lambda::Function", "lambda:CreateFunction"),
    ("Lambda::Permission", "lambda:AddPermission"),
    ("Logs::LogGroup", "logs:CreateLogGroup"),
    ("S3::Bucket", "s3:CreateBucket s3:PutBucketNotification s3:PutBucketVersioning"),
    ("SNS::Subscription", "sns:Subscribe"),
    ("SNS::Topic", "sns:CreateTopic"),
    ("SQS::Queue", "sqs:CreateQueue"),
    ("SQS::QueuePolicy", "sqs:SetQueueAttributes"),
];
/// The actions that `vpctl` calls itself, and those that let services use roles.
const OTHER_ACTIONS: &str = "autoscaling:SuspendProcesses cloudformation:CreateStack \
    cloudformation:UpdateStack ebs:CompleteSnapshot ebs:PutSnapshotBlock ebs:StartSnapshot \
    ec2:RegisterImage iam:CreateServiceLinkedRole iam:PassRole s3:PutObject sqs:SendMessage \
    secretsmanager:CreateSecret sns:Publish";

/// Lists the IAM actions of a deployment. With an existing role, the stack creates no roles.
pub fn list_required_actions(has_existing_role: bool) -> Vec<String> {
    RESOURCE_ACTIONS
        .iter()
        .filter(|(resource_type, _)| !(has_existing_role && resource_type.starts_with("IAM::Role")))
        .map(|(_, actions)| *actions)
        .chain([OTHER_ACTIONS])
        .flat_map(str::split_whitespace)
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_type_of_the_template_is_listed() {
        let is_name = |letter: char| letter.is_alphanumeric() || letter == ':';
        let template = crate::template::render().unwrap();
        let types = template.split("Type: ").skip(1).filter_map(|rest| {
            rest.trim_start_matches('"')
                .strip_prefix("AWS::")?
                .split(|letter| !is_name(letter))
                .next()
        });
        let listed = RESOURCE_ACTIONS.map(|(resource_type, _)| resource_type);
        assert_eq!(types.collect::<BTreeSet<_>>(), BTreeSet::from(listed));
    }

    #[test]
    fn an_existing_role_needs_no_permission_to_create_one() {
        let creates_roles =
            |existing| list_required_actions(existing).contains(&"iam:CreateRole".into());
        assert_eq!([false, true].map(creates_roles), [true, false]);
    }
}
