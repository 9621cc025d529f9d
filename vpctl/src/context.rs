//! Finds the addresses and credentials of the cluster: in the options, the environment or the
//! record of a local region. It makes no network calls.

use std::net::SocketAddr;
use std::path::PathBuf;

use vp_aws::Session;
use vp_aws::ec2::Compute;
use vp_aws::s3::ObjectStore;
use vp_common::ports::COORDINATOR_PORT;
use vp_common::user_data::Buckets;
use vp_deploy::DeployError;
use vp_deploy::cluster::load_certificate;
use vp_pki::Credentials;
use vp_store::{ClusterStore, Store};

use crate::arguments::{ContextArguments, read_variable};
use crate::dev;
use crate::failure::Failure;
use crate::region::{LocalRegion, NoRegion};

/// The options and the local region, if there is one. If something is missing, only commands that
/// need it fail.
#[derive(Debug)]
pub struct Context {
    flags: ContextArguments,
    region: Result<LocalRegion, NoRegion>,
}

impl Context {
    /// Reads the flags and, if there is one, the local region's record.
    pub fn find(flags: &ContextArguments) -> Self {
        Self { region: dev::find_region(flags), flags: flags.clone() }
    }

    /// Returns the local region, unless the user named the coordinators of another cluster.
    pub fn cluster_region(&self) -> Result<&LocalRegion, Failure> {
        let region = self.region()?;
        let is_local = |address: &String| region.coordinators.contains(address);
        if self.region_is_named() || self.coordinators()?.iter().any(is_local) {
            return Ok(region);
        }
        Err(Failure::Usage(
            "these coordinators are not those of the local region: set the variables of their \
             cluster (`vpctl --help` lists them), or name their region with --region-name"
                .to_owned(),
        ))
    }

    /// Returns the local region, if there is one.
    pub fn region(&self) -> Result<&LocalRegion, Failure> {
        self.region.as_ref().map_err(Failure::from)
    }

    /// Whether an option names a local region. Then environment variables are ignored.
    fn region_is_named(&self) -> bool {
        self.flags.region_name.is_some() || self.flags.state_dir.is_some()
    }

    /// Whether the environment variables are those of the local region. Then its record is used
    /// instead, because the region may have been started again with other keys.
    fn region_is_exported(&self) -> bool {
        let matches_variables = |region: &LocalRegion| {
            read_variable("VP_COORDINATORS")
                .is_none_or(|addresses| addresses == region.coordinators.join(","))
        };
        self.flags.coordinators.is_empty()
            && read_variable("VP_STATE").is_some()
            && self.region.as_ref().map_or(true, matches_variables)
    }

    /// Reads an environment variable, unless the local region takes precedence.
    fn read_cluster_variable(&self, name: &str) -> Option<String> {
        read_variable(name).filter(|_| !self.region_is_named() && !self.region_is_exported())
    }

    /// Returns the user who owns videos if `--owner` is not given.
    pub fn first_user(&self) -> &str {
        self.region.as_ref().map_or(vp_jobs::keys::SHARED, |region| &region.first_user)
    }

    /// Returns the coordinators' addresses, `HOST:PORT`.
    pub fn coordinators(&self) -> Result<Vec<String>, Failure> {
        let addresses = if !self.flags.coordinators.is_empty() {
            self.flags.coordinators.clone()
        } else if let Some(list) = self.read_cluster_variable("VP_COORDINATORS") {
            list.split(',')
                .filter(|address| !address.trim().is_empty())
                .map(str::to_owned)
                .collect()
        } else {
            self.region()?.coordinators.clone()
        };
        addresses.iter().map(|address| add_default_port(address)).collect()
    }

    /// Reads the operator's certificate as it is, without renewing it.
    pub fn certificate(&self) -> Result<Credentials, Failure> {
        Ok(load_certificate(&self.certificate_directory()?)?)
    }

    /// Returns the given directory, or else that of the local region's admin.
    pub fn certificate_directory(&self) -> Result<PathBuf, Failure> {
        if let Some(directory) = &self.flags.certificate {
            return Ok(directory.clone());
        }
        if !self.region_is_named()
            && let Some(directory) = read_variable("VP_CERTIFICATE")
        {
            return Ok(directory.into());
        }

        let no_certificate = |_| DeployError::NoCertificate {
            reason: "none is given, and no local region runs".to_owned(),
        };
        let region = self.region.as_ref().map_err(no_certificate)?;
        let directory = &region.admin_certificate;
        if !directory.exists() {
            let state = region.state.display();
            return Err(Failure::with_advice(
                format!("the region in {state} is not up yet: its certificates do not exist yet"),
                "`vpctl dev up` continues from where it stopped",
            ));
        }
        Ok(directory.clone())
    }

    /// What to do if the coordinators refuse the certificate. This depends on where addresses and
    /// certificate come from.
    pub fn certificate_advice(&self) -> String {
        if let Some(directory) = &self.flags.certificate {
            return format!(
                "the certificate in {} does not belong to this cluster, or has expired: \
                 use another directory with --certificate, or omit it for a local region",
                directory.display()
            );
        }
        if !self.region_is_named()
            && let Some(directory) = read_variable("VP_CERTIFICATE")
        {
            return format!(
                "the certificate in {directory} (VP_CERTIFICATE) does not belong to this cluster, \
                 or has expired: \
                 on AWS start `vpctl cloud shell` again, \
                 for a local region run `eval \"$(vpctl dev env)\"` again, \
                 for another cluster name its certificate with --certificate DIR"
            );
        }
        if !self.flags.coordinators.is_empty()
            || self.read_cluster_variable("VP_COORDINATORS").is_some()
        {
            return "the certificate of the local region was used, but these are not its \
                    coordinators: name their certificate with --certificate DIR"
                .to_owned();
        }
        "`vpctl dev up` renews the certificates of the local region".to_owned()
    }

    /// Loads the AWS configuration for the cluster's account and region.
    pub async fn session(&self) -> Result<Session, Failure> {
        let names =
            ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "VP_UPLOADS_BUCKET", "VP_RESULTS_BUCKET"];
        // `dev env` may have set the variables, while `--coordinators` names another cluster.
        let is_local = self.region.as_ref().is_ok_and(|region| {
            read_variable("AWS_ENDPOINT_URL_S3") == region.endpoints.s3_endpoint_url
        });
        if !is_local && names.iter().any(|name| self.read_cluster_variable(name).is_some()) {
            return Ok(Session::from_environment().await);
        }
        Ok(Session::load(self.cluster_region()?.endpoints.clone()).await)
    }

    pub async fn ec2(&self) -> Result<Compute, Failure> {
        Ok(Compute::new(self.session().await?.shared()))
    }

    /// Creates an S3 client, and finds the pipeline's buckets.
    pub async fn store(&self) -> Result<Store, Failure> {
        let uploads = self.find_bucket("VP_UPLOADS_BUCKET", |local| &local.uploads)?;
        let results = self.find_bucket("VP_RESULTS_BUCKET", |local| &local.results)?;
        let cluster = self.find_bucket("VP_CLUSTER_BUCKET", |local| &local.cluster).ok();

        let objects = ObjectStore::new(&self.session().await?);
        Ok(Store { objects, uploads, results, cluster })
    }

    /// Creates an S3 client, and finds the name of the cluster bucket.
    pub async fn cluster_store(&self) -> Result<ClusterStore, Failure> {
        let bucket = self.find_bucket("VP_CLUSTER_BUCKET", |local| &local.cluster)?;
        Ok(ClusterStore { objects: ObjectStore::new(&self.session().await?), bucket })
    }

    fn find_bucket(&self, name: &str, select: fn(&Buckets) -> &str) -> Result<String, Failure> {
        if let Some(bucket) = self.read_cluster_variable(name) {
            return Ok(bucket);
        }
        if let Err(NoRegion::Absent(_)) = self.region {
            let reason = format!("there is no local region, and no {name} of another cluster");
            return Err(Failure::NoCluster { reason });
        }
        Ok(select(&self.region()?.buckets).to_owned())
    }
}

/// Parses `host`, `host:port`, `ip`, `ip:port` or `[v6]:port`. Adds the coordinators' port if there
/// is none.
fn add_default_port(address: &str) -> Result<String, Failure> {
    let address = address.trim();
    let refuse =
        |reason: &str| Err(Failure::Usage(format!("coordinator address {address:?}: {reason}")));
    if address.parse::<SocketAddr>().is_ok() {
        return Ok(address.to_owned());
    }
    match address.rsplit_once(':') {
        None if address.is_empty() => refuse("it is empty"),
        _ if address.contains('/') => refuse("HOST or HOST:PORT is allowed, without a scheme"),
        None => Ok(format!("{address}:{COORDINATOR_PORT}")),
        Some((host, _)) if host.is_empty() || host.contains(':') => {
            refuse("HOST or HOST:PORT is allowed")
        }
        Some((_, port)) if port.parse::<u16>().is_err() => {
            refuse("the port is a number from 1 to 65535")
        }
        Some(_) => Ok(address.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_without_a_port_gets_the_coordinators_port() {
        assert_eq!(add_default_port("127.38.1.10").expect("an address"), "127.38.1.10:7400");
        assert_eq!(add_default_port(" db1:99 ").expect("an address"), "db1:99");
    }

    #[test]
    fn a_malformed_address_is_wrong_usage() {
        for wrong in ["", "http://127.0.0.1:7400", "host:port", ":7400"] {
            assert_eq!(add_default_port(wrong).expect_err(wrong).exit_code(), 64, "{wrong}");
        }
    }
}
