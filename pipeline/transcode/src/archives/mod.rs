//! Ships Python to the workers, for speech-to-text and for functions.
//!
//! Each of them has two tar archives, which the store keeps under their hashes: one of its
//! packages, and one of its files. An edit of a function therefore changes only the second.

mod outdated;
mod pack;
mod unpack;

pub use self::outdated::{OutdatedPackages, PYTHON_VERSION, parse_python_version};
pub use self::pack::{
    DEFAULT_SPEECH_MODEL, PackError, PackedFunction, SpeechArchives, pack_function, pack_speech,
};
pub use self::unpack::find_user_cache;
pub use crate::environment::Environment;
