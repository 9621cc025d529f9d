//! What `captions` and `functions` share to give the workers Python packages and files.

use indicatif::MultiProgress;

use crate::context::Context;
use crate::terminal::add_bytes_bar;

/// Packages are compiled for one version of Python, so this must match that of the machine image.
const IMAGE_PYTHON: &str = "3.13";

/// Returns the workers' version of Python, or `None` if they are processes of this computer.
pub fn find_python_version(context: &Context) -> Option<&'static str> {
    let has_image = context.cluster_region().map_or(true, |region| region.has_machines);
    has_image.then_some(IMAGE_PYTHON)
}

/// Returns a callback that shows the upload of archives, until it is dropped.
pub fn follow_uploads() -> impl Fn(&str, u64, u64) {
    let bar = add_bytes_bar(&MultiProgress::new(), "", 0).with_message("uploading");
    move |label, sent_bytes, total_bytes| {
        bar.set_prefix(label.to_owned());
        bar.set_length(total_bytes);
        bar.set_position(sent_bytes);
    }
}
