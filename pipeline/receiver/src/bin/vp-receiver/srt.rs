//! Receives SRT, and passes its payload on. The UDP socket is connected to one publisher, so no
//! other address can reach this process.

use std::os::fd::AsRawFd;
use std::sync::OnceLock;
use std::thread::sleep;
use std::time::{Duration, Instant};
use std::{io, mem};

use anyhow::ensure;
use vp_receiver::report::{MAX_BODY_BYTES, Report};
use vp_receiver::ts::TsWriter;

use crate::libsrt::{Received, Socket};
use crate::parent;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// libsrt checks a passphrase in milliseconds, but does not tell us if it is wrong.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// This exceeds the time after which `vp-live` ends a silent connection, because libsrt would make
/// its own timeout look like a regular end.
const IDLE_TIMEOUT_MS: i32 = 30_000;
/// Sequence numbers have 31 bits.
const SEQUENCE_MASK: u32 = u32::MAX >> 1;

/// The first stream id of the publisher, and the response of `vp-live`.
struct Lookup {
    stream_id: String,
    passphrase: Option<String>,
    answered_at: Instant,
}

static LOOKUP: OnceLock<Lookup> = OnceLock::new();

/// libsrt calls this for each repetition of the handshake, but `vp-live` is asked only once.
fn find_passphrase(stream_id: &str) -> Option<String> {
    let lookup = LOOKUP.get_or_init(|| {
        let passphrase = parent::ask(stream_id.to_owned()).ok();
        Lookup { stream_id: stream_id.to_owned(), passphrase, answered_at: Instant::now() }
    });
    lookup.passphrase.clone().filter(|_| lookup.stream_id == stream_id)
}

/// Returns when the publisher has closed the connection.
pub fn receive() -> anyhow::Result<()> {
    let listener = Socket::listen(io::stdin().as_raw_fd(), IDLE_TIMEOUT_MS, find_passphrase)?;
    let connection = accept(listener)?;
    parent::send(&Report::Authenticated)?;
    parent::on_hang_up(move || connection.close())?;

    let mut last_sequence = None;
    let mut has_begun = false;
    let mut writer = TsWriter::default();
    let mut payload = Vec::new();
    loop {
        let received = connection.receive(&mut payload);
        if let Received::Packet { sequence } = received {
            report_losses(last_sequence.replace(sequence), sequence)?;
            if payload.len() < MAX_BODY_BYTES {
                continue;
            }
        }

        if !has_begun && !payload.is_empty() {
            // Until now the publisher may have lacked the last response of the handshake, which
            // only the listener repeats.
            listener.close();
            has_begun = true;
        }
        parent::pass_on(writer.write(mem::take(&mut payload)))?;

        match received {
            Received::Packet { .. } => {}
            Received::Nothing => sleep(POLL_INTERVAL),
            Received::End => return Ok(parent::pass_on(writer.finish())?),
        }
    }
}

fn accept(listener: Socket) -> anyhow::Result<Socket> {
    loop {
        // The clock is read first, so that a pause of this process cannot refuse a publisher.
        let is_late =
            LOOKUP.get().is_some_and(|lookup| lookup.answered_at.elapsed() > CHECK_TIMEOUT);
        if let Some(connection) = listener.accept() {
            return Ok(connection);
        }
        ensure!(!is_late, "Its passphrase is wrong.");
        sleep(POLL_INTERVAL);
    }
}

fn report_losses(last_sequence: Option<u32>, sequence: u32) -> io::Result<()> {
    let Some(last_sequence) = last_sequence else { return Ok(()) };
    match sequence.wrapping_sub(last_sequence).wrapping_sub(1) & SEQUENCE_MASK {
        0 => Ok(()),
        count => parent::send(&Report::LostPackets(count)),
    }
}
