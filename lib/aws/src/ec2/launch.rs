//! What a group launches: launch templates, instance types and images.

use aws_sdk_ec2::types;
use vp_cluster::instance_types::Offer;

use super::{Compute, Image, InstanceType, Launch};
use crate::error::{CloudError, translate};

impl Compute {
    /// What a version of a launch template launches. `version` is a number or `$Latest`.
    pub async fn launch_template(&self, name: &str, version: &str) -> Result<Launch, CloudError> {
        let operation = "DescribeLaunchTemplateVersions";
        let call = self.client.describe_launch_template_versions().launch_template_name(name);
        let answer = call.versions(version).send().await.map_err(|e| translate(operation, e))?;
        let found = answer.launch_template_versions().first().and_then(|version| {
            let data = version.launch_template_data()?;
            let instance_type = data.instance_type()?.as_str().to_owned();
            Some(Launch { instance_type, image: data.image_id()?.to_owned() })
        });
        found.ok_or_else(|| CloudError::NotFound {
            operation,
            code: String::new(),
            reason: format!("{name} has no version with an instance type and an image"),
        })
    }

    /// `None`: EC2 does not offer this type in the region.
    pub async fn instance_type(&self, name: &str) -> Result<Option<InstanceType>, CloudError> {
        let call = self.client.describe_instance_types().instance_types(name.into()).send();
        match call.await.map_err(|e| translate("DescribeInstanceTypes", e)) {
            Err(error) if has_code(&error, "InvalidInstanceType") => Ok(None),
            answer => Ok(answer?.instance_types().first().and_then(read_type)),
        }
    }

    /// Asks what each of the launch's instance types is, and which zones offer it.
    pub async fn describe_offers(&self, launch: &Launch) -> Result<Vec<Offer>, CloudError> {
        let mut offers = Vec::new();
        for name in launch.instance_types() {
            let mut offer = Offer { name: name.to_owned(), ..Offer::default() };
            // EC2 might take an empty name as a request for all types.
            if !name.is_empty() {
                offer.description = self.instance_type(name).await?;
            }
            if offer.description.is_some() {
                offer.zones = self.zones_with(name).await?;
            }
            offers.push(offer);
        }
        Ok(offers)
    }

    /// Returns `None` if there is no such image.
    pub async fn describe_image(&self, id: &str) -> Result<Option<Image>, CloudError> {
        let call = self.client.describe_images().image_ids(id).send();
        match call.await.map_err(|e| translate("DescribeImages", e)) {
            Err(error) if has_code(&error, "InvalidAMIID") => Ok(None),
            answer => Ok(answer?.images().first().and_then(read_image)),
        }
    }
}

/// Also matches more exact codes, such as `InvalidAMIID.Malformed`.
fn has_code(error: &CloudError, prefix: &str) -> bool {
    error.code().is_some_and(|code| code.starts_with(prefix))
}

fn read_image(raw: &types::Image) -> Option<Image> {
    Some(Image {
        name: raw.name().unwrap_or_default().to_owned(),
        architecture: raw.architecture()?.as_str().to_owned(),
    })
}

fn read_type(raw: &types::InstanceTypeInfo) -> Option<InstanceType> {
    let architectures = raw.processor_info()?.supported_architectures();
    Some(InstanceType {
        vcpus: raw.v_cpu_info()?.default_v_cpus()?.try_into().ok()?,
        memory_mib: raw.memory_info()?.size_in_mib()?.try_into().ok()?,
        architectures: architectures.iter().map(|a| a.as_str().to_owned()).collect(),
        supports_uefi: raw.supported_boot_modes().contains(&types::BootModeType::Uefi),
    })
}
