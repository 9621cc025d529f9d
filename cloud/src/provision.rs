//! Creates networks, images and launch templates, for `localcloud`. Each call returns
//! an existing object of the same name, so it can be repeated.

use std::collections::BTreeMap;

use aws_sdk_ec2::types::{
    ArchitectureValues, InstanceType, LaunchTemplateInstanceMarketOptionsRequest,
    LaunchTemplateTagSpecificationRequest, MarketType, RequestLaunchTemplateData, ResourceType,
    Tag,
};

use crate::ec2::{Compute, filter, tagged};
use crate::error::{CloudError, required_id, translate};

#[derive(Debug, Clone)]
pub struct LaunchTemplate {
    pub name: String,
    pub image: String,
    /// E.g. `t3.small`.
    pub kind: String,
    /// Whether it launches spot instances.
    pub spot: bool,
    pub user_data_base64: String,
    /// Tags of every instance that is launched.
    pub tags: BTreeMap<String, String>,
}

fn named(name: &str) -> BTreeMap<String, String> {
    BTreeMap::from([("Name".to_owned(), name.to_owned())])
}

impl Compute {
    /// Returns the id of the VPC `name`. Creates it with `cidr` if it does not exist.
    pub async fn ensure_vpc(&self, name: &str, cidr: &str) -> Result<String, CloudError> {
        let known = self.client.describe_vpcs().filters(filter("tag:Name", [name])).send().await;
        let known = known.map_err(|e| translate("DescribeVpcs", e))?;
        if let Some(id) = known.vpcs().first().and_then(|v| v.vpc_id()) {
            return Ok(id.to_owned());
        }
        let call = self.client.create_vpc().cidr_block(cidr);
        let call = call.tag_specifications(tagged(ResourceType::Vpc, &named(name)));
        let made = call.send().await.map_err(|e| translate("CreateVpc", e))?;
        required_id("CreateVpc", made.vpc().and_then(|v| v.vpc_id()))
    }

    /// Returns the id of the subnet `name`. Creates it in `vpc` and `zone` if it does not exist.
    pub async fn ensure_subnet(
        &self,
        name: &str,
        vpc: &str,
        zone: &str,
        cidr: &str,
    ) -> Result<String, CloudError> {
        let known = self.client.describe_subnets().filters(filter("tag:Name", [name])).send().await;
        let known = known.map_err(|e| translate("DescribeSubnets", e))?;
        if let Some(id) = known.subnets().first().and_then(|s| s.subnet_id()) {
            return Ok(id.to_owned());
        }
        let call = self.client.create_subnet().vpc_id(vpc).availability_zone(zone).cidr_block(cidr);
        let call = call.tag_specifications(tagged(ResourceType::Subnet, &named(name)));
        let made = call.send().await.map_err(|e| translate("CreateSubnet", e))?;
        required_id("CreateSubnet", made.subnet().and_then(|s| s.subnet_id()))
    }

    /// Returns the id of the image `name`. Registers it if it does not exist.
    pub async fn ensure_image(&self, name: &str, description: &str) -> Result<String, CloudError> {
        let known = self.client.describe_images().filters(filter("name", [name])).send().await;
        let known = known.map_err(|e| translate("DescribeImages", e))?;
        if let Some(id) = known.images().first().and_then(|i| i.image_id()) {
            return Ok(id.to_owned());
        }
        let call = self.client.register_image().name(name).description(description);
        let call = call.architecture(ArchitectureValues::X8664).root_device_name("/dev/sda1");
        let made = call.send().await.map_err(|e| translate("RegisterImage", e))?;
        required_id("RegisterImage", made.image_id())
    }

    /// Returns the id of the launch template of that name. Creates it if it does not exist, and
    /// does not change an existing one.
    pub async fn ensure_launch_template(
        &self,
        wanted: &LaunchTemplate,
    ) -> Result<String, CloudError> {
        let name = wanted.name.as_str();
        let by_name = filter("launch-template-name", [name]);
        let known = self.client.describe_launch_templates().filters(by_name).send().await;
        let known = known.map_err(|e| translate("DescribeLaunchTemplates", e))?;
        let same = known.launch_templates().iter().find(|t| t.launch_template_name() == Some(name));
        if let Some(id) = same.and_then(|t| t.launch_template_id()) {
            return Ok(id.to_owned());
        }
        let call = self.client.create_launch_template().launch_template_name(name);
        let made = call.launch_template_data(template_data(wanted)).send().await;
        let made = made.map_err(|e| translate("CreateLaunchTemplate", e))?;
        required_id(
            "CreateLaunchTemplate",
            made.launch_template().and_then(|t| t.launch_template_id()),
        )
    }
}

fn template_data(wanted: &LaunchTemplate) -> RequestLaunchTemplateData {
    let tags = wanted.tags.iter().map(|(k, v)| Tag::builder().key(k).value(v).build()).collect();
    let instances = LaunchTemplateTagSpecificationRequest::builder()
        .resource_type(ResourceType::Instance)
        .set_tags(Some(tags));
    let spot = LaunchTemplateInstanceMarketOptionsRequest::builder().market_type(MarketType::Spot);
    RequestLaunchTemplateData::builder()
        .set_instance_market_options(wanted.spot.then(|| spot.build()))
        .image_id(&wanted.image)
        .instance_type(InstanceType::from(wanted.kind.as_str()))
        .user_data(&wanted.user_data_base64)
        .tag_specifications(instances.build())
        .build()
}
