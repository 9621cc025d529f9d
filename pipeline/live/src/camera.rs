//! An RTSP camera for tests. ffmpeg can push RTSP and play it, but not serve it, so this answers
//! the requests of both sides, and then passes the interleaved RTP from one to the other.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Stdio;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;

/// At this low frame rate, a client takes as long to probe the camera as it ever does.
const VIDEO: &str = "testsrc2=size=160x90:rate=5:duration=16";
const AUDIO: &str = "sine=sample_rate=8000:duration=16";
pub const FRAMES: u64 = 5 * 16;

struct Request {
    method: String,
    headers: BTreeMap<String, String>,
    body: String,
}

/// Serves one client H.265 with G.711 in real time, and then hangs up. Returns the camera's URL.
pub async fn start(address: SocketAddr) -> String {
    let encoder_listener = TcpListener::bind(address).await.unwrap();
    let client_listener = TcpListener::bind(address).await.unwrap();
    let url = format_url(&client_listener);

    let mut command = Command::new("ffmpeg");
    command.args(["-v", "error", "-re", "-f", "lavfi", "-i", VIDEO]);
    command.args(["-re", "-f", "lavfi", "-i", AUDIO, "-c:a", "pcm_alaw"]);
    command.args(["-c:v", "libx265", "-tune", "zerolatency", "-preset", "ultrafast"]);
    command.args(["-x265-params", "keyint=10:open-gop=0:repeat-headers=1:log-level=error"]);
    command.args(["-rtsp_transport", "tcp", "-f", "rtsp", &format_url(&encoder_listener)]);
    let mut ffmpeg = command.stdin(Stdio::null()).kill_on_drop(true).spawn().unwrap();

    tokio::spawn(async move {
        let mut description = String::new();
        let mut encoder = accept_session(&encoder_listener, &mut description).await;
        let mut client = accept_session(&client_listener, &mut description).await;
        let _ = copy_bidirectional(&mut encoder, &mut client).await;
        ffmpeg.wait().await
    });
    url
}

fn format_url(listener: &TcpListener) -> String {
    format!("rtsp://{}/camera", listener.local_addr().unwrap())
}

/// Grants each request until the media begins. `description` is the SDP, which the encoder
/// announces and the client asks for.
async fn accept_session(listener: &TcpListener, description: &mut String) -> BufReader<TcpStream> {
    let mut connection = BufReader::new(listener.accept().await.unwrap().0);
    loop {
        let Request { method, headers, body } = read_request(&mut connection).await;
        if method == "ANNOUNCE" {
            *description = body;
        }

        let mut response = "RTSP/1.0 200 OK\r\nSession: 1\r\n".to_owned();
        for name in ["CSeq", "Transport"] {
            if let Some(value) = headers.get(name) {
                response += &format!("{name}: {value}\r\n");
            }
        }
        let content = if method == "DESCRIBE" { description.as_str() } else { "" };
        response += &format!("Content-Length: {}\r\n\r\n{content}", content.len());
        connection.write_all(response.as_bytes()).await.unwrap();

        if method == "RECORD" || method == "PLAY" {
            return connection;
        }
    }
}

async fn read_request(connection: &mut BufReader<TcpStream>) -> Request {
    let request_line = read_line(connection).await;
    let (method, _) = request_line.split_once(' ').expect("the peer sends a request");

    let mut headers = BTreeMap::new();
    while let Some((name, value)) = read_line(connection).await.split_once(": ") {
        headers.insert(name.to_owned(), value.to_owned());
    }

    let body_bytes: usize = headers.get("Content-Length").map_or(0, |text| text.parse().unwrap());
    let mut body = vec![0; body_bytes];
    connection.read_exact(&mut body).await.unwrap();
    Request { method: method.to_owned(), headers, body: String::from_utf8(body).unwrap() }
}

async fn read_line(connection: &mut BufReader<TcpStream>) -> String {
    let mut line = String::new();
    connection.read_line(&mut line).await.unwrap();
    line.trim_end().to_owned()
}
