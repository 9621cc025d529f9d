//! Receives one connection of a publisher. `vp-live` starts it in a sandbox, with the connection as
//! its standard input, and a socket to `vp-live` as its standard output.

mod libsrt;
mod parent;
mod rtmp;
mod srt;

use anyhow::bail;
use vp_receiver::report::Report;

const USAGE: &str = "usage: vp-receiver rtmp|srt ADDRESS; vp-live starts it for each connection";

fn main() -> anyhow::Result<()> {
    let result = match std::env::args().nth(1).as_deref() {
        Some("rtmp") => rtmp::receive(),
        Some("srt") => srt::receive(),
        _ => bail!(USAGE),
    };

    let last_report = match result {
        Ok(()) => Report::End,
        Err(error) => Report::Unusable(error.to_string()),
    };
    Ok(parent::send(&last_report)?)
}
