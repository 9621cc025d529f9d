//! The socket to `vp-live`, which is the standard output.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::AsFd;
use std::thread;

use anyhow::Context;
use vp_receiver::report::{MAX_BODY_BYTES, Report};

fn open() -> io::Result<File> {
    Ok(io::stdout().as_fd().try_clone_to_owned()?.into())
}

pub fn send(report: &Report) -> io::Result<()> {
    open()?.write_all(&report.encode())
}

/// Sends reports whose media can have any length.
pub fn pass_on(reports: Vec<Report>) -> io::Result<()> {
    reports.iter().try_for_each(|report| match report {
        Report::Media(bytes) => send_media(bytes),
        report => send(report),
    })
}

fn send_media(bytes: &[u8]) -> io::Result<()> {
    bytes.chunks(MAX_BODY_BYTES).try_for_each(|part| send(&Report::Media(part.to_vec())))
}

/// Reports the publisher's target, and returns the answer. It fails if the publisher is refused.
pub fn ask(target: String) -> anyhow::Result<String> {
    send(&Report::Target(target))?;
    Ok(BufReader::new(open()?).lines().next().context("It is refused.")??)
}

/// Calls `disconnect` on another thread when `vp-live` has closed its side of the socket.
pub fn on_hang_up(disconnect: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let mut socket = open()?;
    thread::Builder::new().spawn(move || {
        let _ = socket.read_exact(&mut [0]);
        disconnect();
    })?;
    Ok(())
}
