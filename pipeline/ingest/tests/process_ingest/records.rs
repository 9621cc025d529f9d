//! Ingests jobs whose records are damaged, or whose function was removed.

use std::{collections::BTreeMap, path::Path};

use vp_ingest::ingest::Outcome;
use vp_jobs::keys;
use vp_jobs::recipe::{Function, RecipeSource};
use vp_media::model::function::Interface;

use crate::{Uploads, WEB_RECIPE};

/// An error would hold up the other uploads of the same owner in the queue.
pub async fn check_damage(uploads: &Uploads, clip: &Path) {
    for record in ["submitted.json", "plan.json", "result.json"] {
        let job = uploads.add(record, clip).await;
        let key = keys::records(&job) + record;
        uploads.store.put("results", &key, "{".into(), "text/plain").await.unwrap();
        assert_eq!(uploads.attempt(1, record).await.unwrap(), Outcome::Planned { job });
    }

    uploads.store.put("results", "references/x", "{".into(), "text/plain").await.unwrap();
    let outcome = uploads.attempt_in_bucket(1, "results", "references/x").await;
    assert_eq!(outcome.unwrap(), Outcome::Gone);
}

/// Like a retry, the upload names a version of a recipe that the catalog no longer has.
pub async fn check_removed_function(uploads: &Uploads, clip: &Path) {
    let function = Function {
        code_sha256: "1".into(),
        packages_sha256: "2".into(),
        interface: Interface::default(),
    };
    let source = RecipeSource {
        name: "web".into(),
        yaml: WEB_RECIPE.into(),
        functions: BTreeMap::from([("blur".to_owned(), function)]),
        ..RecipeSource::default()
    };
    let store = &uploads.store;
    store.write_once("cluster", &keys::recipe(&source.version()), &source).await.unwrap();
    let metadata = BTreeMap::from([(keys::RECIPE_VERSION_METADATA.to_owned(), source.version())]);
    store.upload_file("uploads", "retry", clip, "video/mp4", &metadata, &mut |_| {}).await.unwrap();

    let outcome = format!("{:?}", uploads.attempt(1, "retry").await.unwrap());
    assert!(outcome.contains("its function blur was removed"), "{outcome}");
}
