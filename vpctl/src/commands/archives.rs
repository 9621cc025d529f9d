//! What `captions` and `functions` share to give the workers Python packages and files.

use indicatif::MultiProgress;
use vp_transcode::archives::OutdatedPackages;

use crate::terminal::{Screen, Style, add_bytes_bar};

/// Returns a callback that shows the upload of archives, until it is dropped.
pub fn follow_uploads() -> impl Fn(&str, u64, u64) {
    let bar = add_bytes_bar(&MultiProgress::new(), "", 0).with_message("uploading");
    move |label, sent_bytes, total_bytes| {
        bar.set_prefix(label.to_owned());
        bar.set_length(total_bytes);
        bar.set_position(sent_bytes);
    }
}

/// Renders each problem with its repair. A command is never wrapped, so that it can be copied.
pub fn render_outdated(outdated: &[OutdatedPackages], screen: &Screen) -> String {
    if outdated.is_empty() {
        return String::new();
    }
    let render = |packages: &OutdatedPackages| {
        let problem = screen.paint(Style::Warn, &packages.describe_problem());
        format!("  {problem};\n    {}\n", packages.describe_repair())
    };
    let entries: String = outdated.iter().map(render).collect();
    format!("\n{}\n{entries}", screen.paint(Style::Bold, "OUTDATED PACKAGES"))
}
