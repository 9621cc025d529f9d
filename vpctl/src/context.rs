//! Finds the addresses and credentials of the cluster: in the options, the environment or the
//! record of a local region. Makes no network calls.

use std::net::SocketAddr;
use std::path::PathBuf;

use vp_cloud::Session;
use vp_cloud::ec2::Compute;
use vp_cloud::s3::ObjectStore;
use vp_config::ports::COORDINATOR_PORT;
use vp_config::user_data::Buckets;
use vp_localcloud::region::{Region, RegionError, state_of};
use vp_trust::{Credentials, Rank};

use crate::arguments::ContextArguments;
use crate::failure::Failure;

/// The options and the local region, if there is one. If something is missing, only commands that
/// need it fail.
#[derive(Debug)]
pub struct Context {
    flags: ContextArguments,
    region: Result<Region, RegionError>,
}

/// The pipeline's store and buckets.
#[derive(Debug, Clone)]
pub struct Pipeline {
    pub store: ObjectStore,
    pub uploads: String,
    pub results: String,
    /// The coordinators' bucket, if it is known. It has the cluster's status.
    pub cluster: Option<String>,
    /// The directory with the recipes, if the buckets are those of a local region.
    pub local_recipes: Option<PathBuf>,
}

impl Context {
    /// Reads the flags and, if there is one, the local region's record.
    pub fn find(flags: &ContextArguments) -> Self {
        Self { region: Region::open(&state_directory(flags)), flags: flags.clone() }
    }

    /// The local region, unless the user named the coordinators of another cluster.
    pub fn region_of_cluster(&self) -> Result<&Region, Failure> {
        let region = self.region()?;
        let is_local = |address: &String| region.record().coordinators.contains(address);
        if self.region_is_named() || self.coordinators()?.iter().any(is_local) {
            return Ok(region);
        }
        Err(Failure::Usage(
            "these coordinators are not those of the local region: set the variables of their \
             cluster (`vpctl --help` lists them), or name their region with --region-name"
                .to_owned(),
        ))
    }

    /// The local region, if there is one.
    pub fn region(&self) -> Result<&Region, Failure> {
        self.region.as_ref().map_err(|error| match error {
            RegionError::Absent(path) => {
                Failure::NoCluster { reason: format!("no local region in {}", path.display()) }
            }
            other => Failure::malformed("the region's record", other),
        })
    }

    /// Whether an option names a local region. Then environment variables are ignored.
    fn region_is_named(&self) -> bool {
        self.flags.region_name.is_some() || self.flags.state.is_some()
    }

    /// Whether the environment variables are those of the local region. Then its record is used
    /// instead, because the region may have been started again with other keys.
    fn region_is_exported(&self) -> bool {
        let is_of = |region: &Region| {
            variable("VP_COORDINATORS")
                .is_none_or(|listed| listed == region.record().coordinators.join(","))
        };
        self.flags.coordinators.is_empty()
            && variable("VP_STATE").is_some()
            && self.region.as_ref().map_or(true, is_of)
    }

    /// The value of an environment variable, unless the local region is used.
    fn exported(&self, name: &str) -> Option<String> {
        variable(name).filter(|_| !self.region_is_named() && !self.region_is_exported())
    }

    /// Owner of videos if the option `--owner` is missing.
    pub fn first_user(&self) -> &str {
        self.region.as_ref().map_or(vp_jobs::keys::SHARED, |region| &region.record().first_user)
    }

    /// The coordinators' addresses, `HOST:PORT`.
    pub fn coordinators(&self) -> Result<Vec<String>, Failure> {
        let listed = if !self.flags.coordinators.is_empty() {
            self.flags.coordinators.clone()
        } else if let Some(list) = self.exported("VP_COORDINATORS") {
            list.split(',').filter(|one| !one.trim().is_empty()).map(str::to_owned).collect()
        } else {
            self.region()?.record().coordinators.clone()
        };
        listed.iter().map(|address| with_port(address)).collect()
    }

    /// The operator's certificate: from the given directory, otherwise the local region's admin.
    pub fn certificate(&self) -> Result<Credentials, Failure> {
        if let Some(directory) = &self.flags.certificate {
            return certificate(directory);
        }
        if !self.region_is_named()
            && let Some(directory) = variable("VP_CERTIFICATE")
        {
            return certificate(directory.as_ref());
        }
        let none = |_| Failure::NoCertificate {
            reason: "none is given, and there is no local region".to_owned(),
        };
        let region = self.region.as_ref().map_err(none)?;
        let directory = region.operator(Rank::Admin);
        if !directory.exists() {
            let state = region.state().display();
            return Err(Failure::not_now(
                format!("the region in {state} is not up yet: its certificates do not exist yet"),
                "`vpctl dev up` continues from where it stopped",
            ));
        }
        certificate(&directory)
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
            && let Some(directory) = variable("VP_CERTIFICATE")
        {
            return format!(
                "the certificate in {directory} (VP_CERTIFICATE) does not belong to this cluster, \
                 or has expired: \
                 for a local region run `eval \"$(vpctl dev env)\"` again, \
                 for another cluster name its certificate with --certificate DIR"
            );
        }
        if !self.flags.coordinators.is_empty() || self.exported("VP_COORDINATORS").is_some() {
            return "the certificate of the local region was used, but these are not its \
                    coordinators: name their certificate with --certificate DIR"
                .to_owned();
        }
        "`vpctl dev up` renews the certificates of the local region".to_owned()
    }

    /// The configuration for clients of the cluster's account and region.
    pub async fn session(&self) -> Result<Session, Failure> {
        let names =
            ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "VP_UPLOADS_BUCKET", "VP_RESULTS_BUCKET"];
        // `dev env` may have set the variables, while `--coordinators` names another cluster.
        let is_local = self.region.as_ref().is_ok_and(|region| {
            variable("AWS_ENDPOINT_URL_S3") == region.record().endpoints().s3_endpoint_url
        });
        if !is_local && names.iter().any(|name| self.exported(name).is_some()) {
            return Ok(Session::from_environment().await);
        }
        Ok(Session::load(self.region_of_cluster()?.record().endpoints()).await)
    }

    pub async fn ec2(&self) -> Result<Compute, Failure> {
        Ok(Compute::new(self.session().await?.shared()))
    }

    /// Client of S3, with the pipeline's buckets.
    pub async fn pipeline(&self) -> Result<Pipeline, Failure> {
        let uploads = self.bucket("VP_UPLOADS_BUCKET", |local| &local.uploads)?;
        let results = self.bucket("VP_RESULTS_BUCKET", |local| &local.results)?;
        let cluster = self.bucket("VP_CLUSTER_BUCKET", |local| &local.cluster).ok();
        let owns_uploads = |region: &&Region| region.record().names().buckets().uploads == uploads;
        let local_recipes = self.region.as_ref().ok().filter(owns_uploads).map(Region::recipes);
        let store = ObjectStore::new(&self.session().await?);
        Ok(Pipeline { store, uploads, results, cluster, local_recipes })
    }

    /// Client of S3, with the coordinators' bucket.
    pub async fn cluster_bucket(&self) -> Result<(ObjectStore, String), Failure> {
        let bucket = self.bucket("VP_CLUSTER_BUCKET", |local| &local.cluster)?;
        Ok((ObjectStore::new(&self.session().await?), bucket))
    }

    fn bucket(&self, name: &str, select: fn(&Buckets) -> &str) -> Result<String, Failure> {
        if let Some(bucket) = self.exported(name) {
            return Ok(bucket);
        }
        let missing = || Failure::NoCluster {
            reason: format!("there is no local region, and no {name} of another cluster"),
        };
        let region = self.region.as_ref().map_err(|_| missing())?;
        Ok(select(&region.record().names().buckets()).to_owned())
    }
}

pub fn certificate(directory: &std::path::Path) -> Result<Credentials, Failure> {
    Credentials::load(directory)
        .map_err(|error| Failure::NoCertificate { reason: vp_config::with_causes(&error) })
}

pub fn region_name(flags: &ContextArguments) -> String {
    flags.region_name.clone().unwrap_or_else(|| "dev".to_owned())
}

/// State directory of the local region. `--region-name` takes precedence over `VP_STATE`, which may
/// belong to another region.
pub fn state_directory(flags: &ContextArguments) -> PathBuf {
    let from_variable =
        || variable("VP_STATE").filter(|_| flags.region_name.is_none()).map(PathBuf::from);
    flags.state.clone().or_else(from_variable).unwrap_or_else(|| state_of(&region_name(flags)))
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Parses `host`, `host:port`, `ip`, `ip:port` or `[v6]:port`. Adds the coordinators' port if there
/// is none.
fn with_port(address: &str) -> Result<String, Failure> {
    let address = address.trim();
    let wrong = |why: &str| Err(Failure::Usage(format!("coordinator address {address:?}: {why}")));
    if address.parse::<SocketAddr>().is_ok() {
        return Ok(address.to_owned());
    }
    match address.rsplit_once(':') {
        None if address.is_empty() => wrong("it is empty"),
        _ if address.contains('/') => wrong("HOST or HOST:PORT is allowed, without a scheme"),
        None => Ok(format!("{address}:{COORDINATOR_PORT}")),
        Some((host, _)) if host.is_empty() || host.contains(':') => {
            wrong("HOST or HOST:PORT is allowed")
        }
        Some((_, port)) if port.parse::<u16>().is_err() => {
            wrong("the port is a number from 1 to 65535")
        }
        Some(_) => Ok(address.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_without_a_port_gets_the_coordinators_port() {
        assert_eq!(with_port("127.38.1.10").expect("an address"), "127.38.1.10:7400");
        assert_eq!(with_port(" db1:99 ").expect("an address"), "db1:99");
    }

    #[test]
    fn a_malformed_address_is_wrong_usage() {
        for wrong in ["", "http://127.0.0.1:7400", "host:port", ":7400"] {
            assert_eq!(with_port(wrong).expect_err(wrong).exit_code(), 64, "{wrong}");
        }
    }
}
