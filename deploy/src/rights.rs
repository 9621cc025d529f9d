//! The rights that a deployment needs to create its resources. The rights to read, tag and delete
//! them are not listed: accounts give them together.

/// Types of resources in the template, each with its actions.
const OF_RESOURCES: [(&str, &str); 27] = [
    ("AutoScaling::AutoScalingGroup", "autoscaling:CreateAutoScalingGroup ec2:RunInstances"),
    ("EC2::EIP", "ec2:AllocateAddress"),
    ("EC2::EIPAssociation", "ec2:AssociateAddress"),
    ("EC2::InternetGateway", "ec2:CreateInternetGateway"),
    ("EC2::LaunchTemplate", "ec2:CreateLaunchTemplate"),
    ("EC2::NetworkInterface", "ec2:CreateNetworkInterface"),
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
    ("IAM::InstanceProfile", "iam:CreateInstanceProfile iam:AddRoleToInstanceProfile"),
    ("IAM::Role", "iam:CreateRole iam:AttachRolePolicy"),
    ("IAM::RolePolicy", "iam:PutRolePolicy"),
    ("Lambda::EventSourceMapping", "lambda:CreateEventSourceMapping"),
    ("Lambda::Function", "lambda:CreateFunction"),
    ("Logs::LogGroup", "logs:CreateLogGroup"),
    ("S3::Bucket", "s3:CreateBucket s3:PutBucketNotification"),
    ("SQS::Queue", "sqs:CreateQueue"),
    ("SQS::QueuePolicy", "sqs:SetQueueAttributes"),
];
/// For what `vpctl` does itself, and for the use of roles, also of AWS's own.
const OTHERS: &str = "autoscaling:SuspendProcesses cloudformation:CreateStack \
    cloudformation:UpdateStack ebs:CompleteSnapshot ebs:PutSnapshotBlock ebs:StartSnapshot \
    ec2:RegisterImage iam:CreateServiceLinkedRole iam:PassRole s3:PutObject sqs:SendMessage \
    secretsmanager:CreateSecret";

/// IAM's names of the actions. With an existing role, the stack creates none.
pub fn needed_rights(has_existing_role: bool) -> Vec<String> {
    let created = OF_RESOURCES
        .iter()
        .filter(|(kind, _)| !(has_existing_role && kind.starts_with("IAM::Role")));
    let lists = created.map(|(_, actions)| *actions).chain([OTHERS]);
    lists.flat_map(str::split_whitespace).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::stack::TEMPLATE;

    #[test]
    fn each_type_of_the_template_is_listed() {
        let is_name = |letter: char| letter.is_alphanumeric() || letter == ':';
        let types = TEMPLATE.split("Type: ").skip(1).filter_map(|rest| {
            rest.trim_start_matches('"').strip_prefix("AWS::")?.split(|one| !is_name(one)).next()
        });
        let listed = OF_RESOURCES.map(|(kind, _)| kind);
        assert_eq!(types.collect::<BTreeSet<_>>(), BTreeSet::from(listed));
    }

    #[test]
    fn an_existing_role_needs_no_right_to_create_one() {
        let creates_roles = |existing| needed_rights(existing).contains(&"iam:CreateRole".into());
        assert_eq!([false, true].map(creates_roles), [true, false]);
    }
}
