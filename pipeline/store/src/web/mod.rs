//! The records under `web/` in the cluster's bucket, which `vpctl`, live ingest and the web app
//! share. The web app validates them against the schemas that are generated from these types.

pub mod keys;
pub mod outbox;
pub mod quota;
pub mod settings;
pub mod streams;
pub mod tokens;
pub mod users;
