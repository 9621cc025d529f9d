//! Answers the handshake and the commands with which a publisher begins (5.2, 7.2).

use anyhow::ensure;

use super::amf;
use super::chunks::{AUDIO, Message, Parser, SET_CHUNK_SIZE, VIDEO, take_number, write_message};

const VERSION: u8 = 3;
/// The size of C1, C2, S1 and S2 each.
const HANDSHAKE_PACKET_BYTES: usize = 1536;
/// The handshake and the commands up to `publish` must fit into this many bytes.
const MAX_ANONYMOUS_BYTES: u64 = 16 << 10;

const ACKNOWLEDGEMENT: u8 = 3;
const USER_CONTROL: u8 = 4;
const WINDOW_SIZE: u8 = 5;
const PEER_BANDWIDTH: u8 = 6;
const AMF3_COMMAND: u8 = 17;
const AMF0_COMMAND: u8 = 20;
const AGGREGATE: u8 = 22;

const PING_REQUEST: [u8; 2] = [0, 6];
const PING_RESPONSE: [u8; 2] = [0, 7];

const CONTROL_CHUNK_STREAM: u8 = 2;
const COMMAND_CHUNK_STREAM: u8 = 3;
/// `createStream` always returns this message stream.
const MEDIA_STREAM: u32 = 1;
/// All our messages fit into one such chunk, and ffmpeg adopts the size for its own.
const CHUNK_BYTES: u32 = 1 << 16;
/// Adobe's server announces this window, so all encoders can cope with it.
const WINDOW_BYTES: u32 = 2_500_000;
const DYNAMIC_LIMIT: u8 = 2;
const PUBLISH_START: &str = "NetStream.Publish.Start";

/// The caller must handle these in order.
#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    /// These bytes are for the publisher.
    Reply(Vec<u8>),
    /// The publisher wants to send to this `PATH?QUERY`. All later events assume that it may.
    Publish(String),
    Media(Message),
    /// The publisher has ended its stream.
    Unpublish,
}

#[derive(Default)]
pub struct Session {
    /// C0 and C1, as far as they have arrived.
    greeting: Vec<u8>,
    parser: Parser,
    /// The first part of the path, from `connect`.
    application: String,
    /// The query in the server's address, from `connect`.
    server_query: String,
    is_publishing: bool,

    received_bytes: u64,
    acknowledged_bytes: u64,
    /// The publisher wants an acknowledgement after so many bytes. Others get none, because one
    /// that closes its socket with unread bytes loses what it has not sent yet.
    window_bytes: Option<u32>,
}

impl Session {
    /// Handles the next bytes of the connection.
    ///
    /// # Errors
    /// This is no RTMP, or it exceeds a limit. The message is a sentence for the user.
    pub fn push(&mut self, bytes: &[u8]) -> anyhow::Result<Vec<Event>> {
        let mut events = Vec::new();
        events.extend(self.shake_hands(bytes)?);

        for message in self.parser.push(bytes)? {
            match message.kind {
                AUDIO | VIDEO if self.is_publishing => events.push(Event::Media(message)),
                AGGREGATE if self.is_publishing => {
                    events.extend(split_aggregate(&message).into_iter().map(Event::Media));
                }
                USER_CONTROL => events.extend(answer_ping(&message.body)),
                WINDOW_SIZE => self.window_bytes = take_number(&mut &message.body[..], 4),
                AMF0_COMMAND | AMF3_COMMAND => {
                    events.extend(self.answer(&message).unwrap_or_default());
                }
                _ => {}
            }
        }

        self.received_bytes += bytes.len() as u64;
        let is_within_limit = self.is_publishing || self.received_bytes <= MAX_ANONYMOUS_BYTES;
        ensure!(is_within_limit, "It does not publish.");
        events.extend(self.acknowledge());
        Ok(events)
    }

    fn shake_hands(&mut self, bytes: &[u8]) -> anyhow::Result<Option<Event>> {
        let missing_bytes = 1 + HANDSHAKE_PACKET_BYTES - self.greeting.len();
        self.greeting.extend(bytes.iter().take(missing_bytes));
        if missing_bytes == 0 || bytes.len() < missing_bytes {
            return Ok(None);
        }

        ensure!(self.greeting[0] == VERSION, "It does not speak RTMP.");
        // With zeros in the place of a version, a client expects no digest.
        let s1 = [0; HANDSHAKE_PACKET_BYTES];
        let s2 = &self.greeting[1..];
        Ok(Some(Event::Reply([&[VERSION][..], &s1, s2].concat())))
    }

    /// Returns `None` for a command that is malformed or needs no response.
    fn answer(&mut self, command: &Message) -> Option<Vec<Event>> {
        // A command of AMF3 should begin with a zero, and then goes on in AMF0.
        let rest = &mut command.body.strip_prefix(&[0]).unwrap_or(&command.body);
        let name = amf::take_string(rest)?;
        let transaction = amf::take_float(rest)?;

        match name {
            "deleteStream" | "closeStream" if self.is_publishing => Some(vec![Event::Unpublish]),
            _ if self.is_publishing => None,
            "connect" => {
                let server = amf::find_property(rest, "tcUrl").unwrap_or_default();
                self.server_query = split_query(server).1.to_owned();
                self.application = amf::find_property(rest, "app")?.to_owned();
                Some(vec![Event::Reply(accept_connection(transaction))])
            }
            "releaseStream" => Some(vec![Event::Reply(write_result(transaction, &[]))]),
            // Some encoders wait for the one response, and some for the other.
            "FCPublish" => {
                let status = write_status(PUBLISH_START);
                let start = write_command(0, "onFCPublish", 0.0, [amf::NULL, &status]);
                Some(vec![Event::Reply([write_result(transaction, &[]), start].concat())])
            }
            "createStream" => {
                let stream = amf::write_float(MEDIA_STREAM.into());
                Some(vec![Event::Reply(write_result(transaction, &stream))])
            }
            "publish" => {
                amf::skip_null(rest);
                let target = self.join_target(amf::take_string(rest)?);

                self.is_publishing = true;
                let status = write_status(PUBLISH_START);
                let start = write_command(MEDIA_STREAM, "onStatus", 0.0, [amf::NULL, &status]);
                Some(vec![Event::Publish(target), Event::Reply(start)])
            }
            _ => None,
        }
    }

    /// Encoders split the address in different places, and the query can be in any of its parts.
    fn join_target(&self, stream_name: &str) -> String {
        let (application, application_query) = split_query(&self.application);
        let (name, name_query) = split_query(stream_name);
        let path = [application, name].map(|part| part.trim_matches('/')).join("/");

        let queries = [name_query, application_query, &self.server_query];
        let query = queries.into_iter().find(|query| !query.is_empty()).unwrap_or_default();
        format!("{}?{}", path.trim_matches('/'), query.trim_end_matches('/'))
    }

    fn acknowledge(&mut self) -> Option<Event> {
        let window_bytes = self.window_bytes?.min(WINDOW_BYTES);
        if self.received_bytes - self.acknowledged_bytes < window_bytes.into() {
            return None;
        }
        self.acknowledged_bytes = self.received_bytes;
        // The sequence number wraps around after 4 GiB.
        let sequence_number = self.received_bytes as u32;
        Some(Event::Reply(write_control(ACKNOWLEDGEMENT, &sequence_number.to_be_bytes())))
    }
}

fn split_query(address: &str) -> (&str, &str) {
    address.split_once('?').unwrap_or((address, ""))
}

fn answer_ping(event: &[u8]) -> Option<Event> {
    let timestamp = event.strip_prefix(&PING_REQUEST)?.get(..4)?;
    Some(Event::Reply(write_control(USER_CONTROL, &[&PING_RESPONSE, timestamp].concat())))
}

/// An aggregate message has FLV tags, of which the first has the time of the message (7.1.6).
fn split_aggregate(aggregate: &Message) -> Vec<Message> {
    let mut messages = split_tags(&aggregate.body);
    let first_ms = messages.first().map_or(0, |first| first.timestamp_ms);
    let shift_ms = aggregate.timestamp_ms.wrapping_sub(first_ms);
    for message in &mut messages {
        message.timestamp_ms = message.timestamp_ms.wrapping_add(shift_ms);
    }
    messages
}

/// Reads FLV tags up to the first incomplete one.
pub fn split_tags(mut bytes: &[u8]) -> Vec<Message> {
    let take_tag = || {
        let kind = take_number(&mut bytes, 1)? as u8;
        let length = take_number(&mut bytes, 3)? as usize;
        let timestamp_ms = take_number(&mut bytes, 4)?.rotate_right(8);
        let _stream_id = take_number(&mut bytes, 3)?;
        let body = bytes.split_off(..length)?.to_vec();
        let _tag_length = take_number(&mut bytes, 4);
        Some(Message { kind, timestamp_ms, body })
    };
    std::iter::from_fn(take_tag).collect()
}

fn accept_connection(transaction: f64) -> Vec<u8> {
    let window = WINDOW_BYTES.to_be_bytes();
    let properties = amf::write_object(&[("fmsVer", "FMS/3,0,1,123")]);
    let status = write_status("NetConnection.Connect.Success");
    [
        write_control(WINDOW_SIZE, &window),
        write_control(PEER_BANDWIDTH, &[&window[..], &[DYNAMIC_LIMIT]].concat()),
        write_control(SET_CHUNK_SIZE, &CHUNK_BYTES.to_be_bytes()),
        write_command(0, "_result", transaction, [&properties, &status]),
        write_command(0, "onBWDone", 0.0, [amf::NULL, &[]]),
    ]
    .concat()
}

fn write_status(code: &str) -> Vec<u8> {
    amf::write_object(&[("level", "status"), ("code", code), ("description", code)])
}

fn write_result(transaction: f64, value: &[u8]) -> Vec<u8> {
    write_command(0, "_result", transaction, [amf::NULL, value])
}

fn write_control(kind: u8, body: &[u8]) -> Vec<u8> {
    write_message(CONTROL_CHUNK_STREAM, kind, 0, body)
}

fn write_command(stream: u32, name: &str, transaction: f64, values: [&[u8]; 2]) -> Vec<u8> {
    let body = [amf::write_string(name), amf::write_float(transaction), values.concat()].concat();
    write_message(COMMAND_CHUNK_STREAM, AMF0_COMMAND, stream, &body)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rtmp::chunks::HANDSHAKE_BYTES;

    const HANDSHAKE: [u8; HANDSHAKE_BYTES] = [VERSION; HANDSHAKE_BYTES];

    fn begin_publishing(application: &str, stream_name: &str) -> Vec<u8> {
        let properties = amf::write_object(&[("type", "nonprivate"), ("app", application)]);
        let name = amf::write_string(stream_name);
        [
            HANDSHAKE.to_vec(),
            write_command(0, "connect", 1.0, [&properties, &[]]),
            write_command(MEDIA_STREAM, "publish", 2.0, [amf::NULL, &name]),
        ]
        .concat()
    }

    #[test]
    fn the_target_comes_before_its_acceptance_and_before_any_media() {
        let frame = write_message(4, VIDEO, MEDIA_STREAM, b"frame");
        for (application, name) in
            [("ada", "1?key=2"), ("ada/", "1?key=2"), ("ada/1?key=2", ""), ("ada?key=2", "1")]
        {
            let mut bytes = begin_publishing(application, name);
            bytes.splice(HANDSHAKE_BYTES..HANDSHAKE_BYTES, frame.clone());
            bytes.extend(&frame);

            let mut session = Session::default();
            let events: Vec<_> =
                bytes.chunks(7).flat_map(|part| session.push(part).unwrap()).collect();
            use Event::{Media, Publish, Reply};
            let [Reply(_), Reply(_), Publish(target), Reply(_), Media(_)] = &events[..] else {
                panic!("{events:?}");
            };
            assert_eq!(target, "ada/1?key=2");
        }
    }

    #[test]
    fn a_publisher_gets_the_responses_that_encoders_wait_for() {
        let name = amf::write_string("1");
        let command = |command| write_command(0, command, 2.0, [amf::NULL, &name]);
        let cases: [(_, &[u8]); 4] = [
            (command("releaseStream"), b"_result"),
            (command("FCPublish"), b"_result"),
            (command("FCPublish"), b"onFCPublish"),
            (write_control(USER_CONTROL, b"\0\x06time"), b"\0\x07time"),
        ];
        for (request, expected) in cases {
            let events = Session::default().push(&[&HANDSHAKE[..], &request].concat()).unwrap();
            let [_, Event::Reply(reply)] = &events[..] else { panic!("{events:?}") };
            assert!(reply.windows(expected.len()).any(|bytes| bytes == expected), "{reply:?}");
        }
    }

    #[test]
    fn an_aggregate_message_is_split_and_the_publisher_can_end_its_stream() {
        let mut session = Session::default();
        session.push(&begin_publishing("ada", "1")).unwrap();
        let tags = b"\x09\0\0\x01\0\0\x50\0\0\0\0v....\x08\0\0\x01\0\0\x55\0\0\0\0a....";
        let mut bytes = write_message(4, AGGREGATE, MEDIA_STREAM, tags);
        bytes.extend(write_command(0, "deleteStream", 3.0, [amf::NULL, &[]]));

        let expected = [
            Event::Media(Message { kind: VIDEO, timestamp_ms: 0, body: b"v".into() }),
            Event::Media(Message { kind: AUDIO, timestamp_ms: 5, body: b"a".into() }),
            Event::Unpublish,
        ];
        assert_eq!(session.push(&bytes).unwrap(), expected);
    }

    #[test]
    fn only_a_publisher_that_asks_for_acknowledgements_gets_them() {
        let mut session = Session::default();
        session.push(&begin_publishing("ada", "1")).unwrap();
        let padding = write_message(4, 18, MEDIA_STREAM, &[0; 100]).repeat(30_000);
        assert_eq!(session.push(&padding).unwrap(), []);

        let events = session.push(&write_control(WINDOW_SIZE, &1000_u32.to_be_bytes())).unwrap();
        let received = (session.received_bytes as u32).to_be_bytes();
        assert_eq!(events, [Event::Reply(write_control(ACKNOWLEDGEMENT, &received))]);
        assert_eq!(session.push(&padding[..112]).unwrap(), []);
    }

    #[test]
    fn a_connection_ends_at_its_limits() {
        let chatter = write_command(0, "hello", 1.0, [amf::NULL, &[]]).repeat(1000);
        let mut unfinished = begin_publishing("ada", "1");
        unfinished.extend(write_control(SET_CHUNK_SIZE, &(12_u32 << 20).to_be_bytes()));
        for chunk_stream in 4..7 {
            let message = write_message(chunk_stream, VIDEO, MEDIA_STREAM, &vec![0; 15 << 20]);
            unfinished.extend(&message[..12 + (12 << 20)]);
        }

        for (bytes, reason) in [
            (b"GET / HTTP/1.1".repeat(200), "does not speak RTMP"),
            ([&HANDSHAKE[..], &chatter].concat(), "does not publish"),
            (unfinished, "too large"),
        ] {
            let error = Session::default().push(&bytes).unwrap_err();
            assert!(error.to_string().contains(reason), "{error}");
        }
    }
}
