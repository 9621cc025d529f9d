//! Authentication between instances, coordinators and operators: certificates, and TLS connections
//! that verify them.
//!
//! Each cluster has one root certificate, which signs all others. Its hash is in the user data of
//! every instance, so an instance can verify the server in its first call. The root key is stored
//! encrypted, and only coordinators can decrypt it. A certificate contains one name:
//! `vp://CLUSTER/node/INSTANCE`, `vp://CLUSTER/coordinator/ID` or
//! `vp://CLUSTER/operator/RANK/NAME`.
//!
//! ```text
//! authority ── issues ──> credentials ──> tls ──┬─ dial ─────> connection to a coordinator
//! (root key)           (certificate and key)    └─ listener ─> connections from clients
//! ```
//!
//! While the root is being replaced, a second one is trusted too (`rotation`).
//!
//! The coordinator decides what a caller may do (`api::admission`), and whether an instance belongs
//! to the cluster (`api::identity`).

pub mod authority;
pub mod certificate;
pub mod credentials;
pub mod dial;
pub mod http;
pub mod listener;
pub mod name;
pub mod proof;
pub mod request;
mod root_hash;
mod rotation;
pub mod seal;
pub mod tls;
mod verify;

pub use authority::{Authority, AuthorityError};
pub use certificate::{Certificate, Serial};
pub use credentials::{Credentials, CredentialsError, PROVIDER, install_provider};
pub use dial::{DialError, DialOptions, dial};
pub use listener::{Bounds, Caller, Listener, lower_thread_priority};
pub use name::{Name, Rank, Who};
pub use request::{Request, RequestError};
pub use root_hash::{NotAHash, RootHash};
pub use rotation::{Rotation, Stage};
pub use seal::SealingKey;
