//! The part of libsrt 1.5 that a receiver needs. The declarations follow its `srt.h`.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::os::fd::RawFd;
use std::ptr;

use anyhow::ensure;

const SRT_ERROR: c_int = -1;
const SRT_EASYNCRCV: c_int = 6002;
const SRTO_RCVSYN: c_int = 2;
const SRTO_RCVDATA: c_int = 20;
const SRTO_PASSPHRASE: c_int = 26;
const SRTO_PEERIDLETIMEO: c_int = 55;
/// No packet is larger.
const PACKET_BYTES: usize = 1500;

/// This is `SRT_MSGCTRL`.
#[repr(C)]
#[derive(Default)]
struct MessageControl {
    flags: c_int,
    time_to_live: c_int,
    in_order: c_int,
    boundary: c_int,
    source_time: i64,
    packet_sequence: u32,
    message_number: i32,
    group_data: usize,
    group_data_size: usize,
}

type ListenCallback =
    unsafe extern "C" fn(*mut c_void, c_int, c_int, *const c_void, *const c_char) -> c_int;

// Debian's ffmpeg depends on this file, so naming it spares the package with the headers.
#[link(name = "libsrt-gnutls.so.1.5", modifiers = "+verbatim")]
unsafe extern "C" {
    safe fn srt_startup() -> c_int;
    safe fn srt_create_socket() -> c_int;
    safe fn srt_listen(socket: c_int, backlog: c_int) -> c_int;
    safe fn srt_close(socket: c_int) -> c_int;
    fn srt_bind_acquire(socket: c_int, udp_socket: c_int) -> c_int;
    fn srt_listen_callback(socket: c_int, callback: ListenCallback, opaque: *mut c_void) -> c_int;
    fn srt_accept(socket: c_int, address: *mut c_void, length: *mut c_int) -> c_int;
    fn srt_setsockflag(socket: c_int, option: c_int, value: *const c_void, size: c_int) -> c_int;
    fn srt_getsockflag(socket: c_int, option: c_int, value: *mut c_int, size: *mut c_int) -> c_int;
    fn srt_recvmsg2(socket: c_int, buffer: *mut u8, size: c_int, to: *mut MessageControl) -> c_int;
    fn srt_getlasterror(system_error: *mut c_int) -> c_int;
}

/// Returns the passphrase for a stream id, or `None` to refuse the caller.
type FindPassphrase = fn(&str) -> Option<String>;

#[derive(Clone, Copy)]
pub enum Received {
    Packet {
        sequence: u32,
    },
    /// No packet is due yet.
    Nothing,
    /// The connection is closed, and all its packets have been returned.
    End,
}

/// A socket whose calls never block. libsrt checks the handle, so it is safe to use after `close`.
#[derive(Clone, Copy)]
pub struct Socket(c_int);

impl Socket {
    /// Listens on a bound UDP socket, which then belongs to libsrt.
    pub fn listen(
        udp_socket: RawFd,
        idle_timeout_ms: i32,
        find_passphrase: FindPassphrase,
    ) -> anyhow::Result<Self> {
        ensure!(srt_startup() != SRT_ERROR, "libsrt does not start.");
        let listener = Self(srt_create_socket());

        // Accepted sockets inherit these options.
        let is_configured = listener.set_option(SRTO_RCVSYN, &[false.into()])
            && listener.set_option(SRTO_PEERIDLETIMEO, &idle_timeout_ms.to_ne_bytes());
        ensure!(is_configured, "libsrt refuses its options.");

        // SAFETY: `set_passphrase` expects a `FindPassphrase`, and the caller gives up the socket.
        let statuses = unsafe {
            [
                srt_listen_callback(listener.0, set_passphrase, find_passphrase as *mut c_void),
                srt_bind_acquire(listener.0, udp_socket),
                srt_listen(listener.0, 1),
            ]
        };
        ensure!(!statuses.contains(&SRT_ERROR), "libsrt cannot listen.");
        Ok(listener)
    }

    /// Returns a connection whose caller knows the passphrase, if there is one.
    pub fn accept(self) -> Option<Self> {
        // SAFETY: null pointers mean that the address is not wanted.
        let socket = unsafe { srt_accept(self.0, ptr::null_mut(), ptr::null_mut()) };
        (socket != SRT_ERROR).then_some(Self(socket))
    }

    /// Appends the next packet to `payload`, if one is due.
    pub fn receive(self, payload: &mut Vec<u8>) -> Received {
        let mut buffer = [0; PACKET_BYTES];
        let mut control = MessageControl::default();
        // SAFETY: both pointers are valid for the call, and the buffer has this size.
        let size = unsafe {
            srt_recvmsg2(self.0, buffer.as_mut_ptr(), PACKET_BYTES as c_int, &raw mut control)
        };
        if size > 0 {
            payload.extend(&buffer[..size as usize]);
            return Received::Packet { sequence: control.packet_sequence };
        }

        // SAFETY: a null pointer means that the system's error is not wanted.
        let is_open =
            size == SRT_ERROR && unsafe { srt_getlasterror(ptr::null_mut()) } == SRT_EASYNCRCV;
        // libsrt reports the end of a connection while it still holds back its last packets.
        if is_open || self.count_buffered_packets() > 0 { Received::Nothing } else { Received::End }
    }

    /// Closes the socket, and tells the publisher so.
    pub fn close(self) {
        srt_close(self.0);
    }

    fn count_buffered_packets(self) -> c_int {
        let mut count = 0;
        let mut size = size_of::<c_int>() as c_int;
        // SAFETY: this option is an integer. If the call fails, it leaves the count alone.
        unsafe { srt_getsockflag(self.0, SRTO_RCVDATA, &raw mut count, &raw mut size) };
        count
    }

    /// Returns whether libsrt accepts the value.
    fn set_option(self, option: c_int, value: &[u8]) -> bool {
        // The copy is aligned for any integer, because all allocations are.
        let value = value.to_vec();
        // SAFETY: libsrt reads only so many bytes, and does not keep the pointer.
        let status =
            unsafe { srt_setsockflag(self.0, option, value.as_ptr().cast(), value.len() as c_int) };
        status != SRT_ERROR
    }
}

/// libsrt calls this when a caller has named its stream, and then checks the passphrase itself.
unsafe extern "C" fn set_passphrase(
    opaque: *mut c_void,
    socket: c_int,
    _version: c_int,
    _address: *const c_void,
    stream_id: *const c_char,
) -> c_int {
    // SAFETY: `Socket::listen` has passed such a function.
    let find_passphrase = unsafe { std::mem::transmute::<*mut c_void, FindPassphrase>(opaque) };
    // SAFETY: libsrt always passes a terminated string, which is empty without a stream id.
    let stream_id = unsafe { CStr::from_ptr(stream_id) }.to_string_lossy();

    // An empty passphrase would turn the encryption off.
    let passphrase = find_passphrase(&stream_id).filter(|passphrase| !passphrase.is_empty());
    match passphrase {
        Some(text) if Socket(socket).set_option(SRTO_PASSPHRASE, text.as_bytes()) => 0,
        _ => SRT_ERROR,
    }
}
