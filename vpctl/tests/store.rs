//! A real S3 server with the pipeline's buckets, and `vpctl` with the settings for it.

use std::{net::SocketAddr, process::Command};

use tempfile::TempDir;
use vp_aws::{Endpoints, Session, s3::ObjectStore};
use vp_store::{ClusterStore, Damaged};
use vp_testkit::{
    program::Program,
    s3::{self, KEY},
};

pub const SHIPPED_RECIPES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../pipeline/recipes");

pub struct Store {
    _server: Program,
    endpoint: String,
    pub objects: ObjectStore,
    pub directory: TempDir,
}

impl Store {
    pub async fn start() -> Self {
        Self::start_with(&[]).await
    }

    /// Passes these options to the S3 server.
    pub async fn start_with(options: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let address = SocketAddr::from((vp_testkit::address(vp_testkit::next_subnet(), 2), 7070));
        let server = s3::start(address, directory.path(), options).unwrap();
        let endpoint = format!("http://{address}");
        let endpoints = Endpoints {
            region: Some("us-east-1".to_owned()),
            endpoint_url: None,
            s3_endpoint_url: Some(endpoint.clone()),
            credentials: Some((KEY.0.to_owned(), KEY.1.to_owned())),
        };
        let objects = ObjectStore::new(&Session::load(endpoints).await);
        for bucket in ["uploads", "results", "cluster"] {
            objects.create_bucket(bucket).await.unwrap();
        }
        Self { _server: server, endpoint, objects, directory }
    }

    pub fn cluster(&self) -> ClusterStore {
        ClusterStore { objects: self.objects.clone(), bucket: "cluster".to_owned() }
    }

    /// Stores the shipped recipes, as a deployment does.
    pub async fn ship_recipes(&self) -> Option<Damaged> {
        let sources = vp_jobs::recipe::read_directory(SHIPPED_RECIPES.as_ref()).unwrap();
        self.cluster().ship_recipes(&sources).await.unwrap()
    }

    pub fn vpctl(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_vpctl"));
        command
            .env("AWS_ENDPOINT_URL_S3", &self.endpoint)
            .env("AWS_REGION", "us-east-1")
            .env("AWS_ACCESS_KEY_ID", KEY.0)
            .env("AWS_SECRET_ACCESS_KEY", KEY.1)
            .env("VP_UPLOADS_BUCKET", "uploads")
            .env("VP_RESULTS_BUCKET", "results")
            .env("VP_CLUSTER_BUCKET", "cluster")
            .env_remove("VP_STATE");
        command
    }
}
