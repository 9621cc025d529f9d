//! A cluster's recipes, and the functions and speech-to-text that they can use.

mod archives;
pub mod captions;
mod catalog;
mod outdated;
mod storage;

pub use archives::{AddedFunction, UploadProgress, add_function};
pub use catalog::{Catalog, CatalogEntry, Change};
pub use outdated::{list_outdated, refuse_outdated};
