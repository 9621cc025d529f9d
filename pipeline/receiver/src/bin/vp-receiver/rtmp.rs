//! Receives RTMP, and passes its media on as FLV.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::process;

use vp_receiver::flv::FlvWriter;
use vp_receiver::rtmp::{Event, Session};

use crate::parent::{self, pass_on};

/// Returns when the publisher has ended its stream, or has closed the connection.
pub fn receive() -> anyhow::Result<()> {
    // Unlike a `TcpStream`, a `File` needs none of the system calls for sockets.
    let mut connection = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut session = Session::default();
    let mut writer = FlvWriter::default();
    let mut buffer = vec![0; 1 << 16];

    while let Ok(size @ 1..) = connection.read(&mut buffer) {
        for event in session.push(&buffer[..size])? {
            match event {
                Event::Reply(bytes) => {
                    // A failed write is ignored, because the publisher's last bytes may be unread.
                    let _ = connection.write_all(&bytes);
                }
                Event::Publish(target) => {
                    parent::ask(target)?;
                    parent::on_hang_up(|| process::exit(0))?;
                }
                Event::Media(message) => pass_on(writer.write(message)?)?,
                Event::Unpublish => return Ok(pass_on(writer.finish()?)?),
            }
        }
    }
    Ok(pass_on(writer.finish()?)?)
}
