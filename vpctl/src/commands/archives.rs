//! What `captions` and `functions` share to give the workers Python packages and files.

use indicatif::MultiProgress;

use crate::terminal::add_bytes_bar;

/// Returns a callback that shows the upload of archives, until it is dropped.
pub fn follow_uploads() -> impl Fn(&str, u64, u64) {
    let bar = add_bytes_bar(&MultiProgress::new(), "", 0).with_message("uploading");
    move |label, sent_bytes, total_bytes| {
        bar.set_prefix(label.to_owned());
        bar.set_length(total_bytes);
        bar.set_position(sent_bytes);
    }
}
