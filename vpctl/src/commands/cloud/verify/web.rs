//! Takes a video through the web app's API, and demands of each response what a browser would.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use reqwest::{Certificate, Client, Method, RequestBuilder, Response, StatusCode, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use vp_common::with_causes;
use vp_jobs::{JobId, hash};
use vp_pki::http::{client_builder, load_roots};

use super::verification::{CheckResult, Verification, fail};
use crate::failure::Failure;

/// The check has its own user, so it needs nobody's password and sees nobody's private videos.
pub const USER: &str = "vpctl-cloud-verify";
const CHECKSUM_HEADER: &str = "x-amz-checksum-crc32";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

// These are the parts of the API's responses that the check needs (web/service/model/schema.ts).

#[derive(Deserialize)]
struct Upload {
    upload: String,
    part_bytes: std::num::NonZeroUsize,
}

#[derive(Deserialize)]
struct PartUrl {
    url: String,
}

#[derive(Deserialize)]
struct JobReference {
    job: JobId,
}

#[derive(Deserialize)]
struct Job {
    state: String,
    reason: Option<String>,
    outputs: Vec<Output>,
}

#[derive(Deserialize)]
struct Output {
    name: String,
    sha256: String,
    part_bytes: Option<std::num::NonZeroUsize>,
}

impl Job {
    fn describe(&self) -> String {
        let reason = self.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
        format!("the job is {}{reason}", self.state)
    }
}

pub async fn check_video(run: &Verification<'_>) -> CheckResult {
    let video = std::fs::read(&run.sample).map_err(Failure::file(&run.sample))?;
    let browser = Browser::open(run).await?;
    let id = browser.upload(&video).await?;
    run.undo.open_job.set(Some(id.clone()));

    let path = format!("jobs/{id}");
    let read_finished_job = async || {
        let job: Job = fetch_json("reading the job", browser.request(Method::GET, &path)).await?;
        let is_finished = ["done", "failed", "cancelled"].contains(&job.state.as_str());
        if is_finished { Ok(job) } else { fail(job.describe()) }
    };
    let job = run.retry("transcoding", run.timeout, read_finished_job).await?;
    run.undo.open_job.set(None);
    if job.state != "done" || job.outputs.is_empty() {
        return fail(format!("there is no result; {}", job.describe()));
    }

    for output in &job.outputs {
        browser.download(&id, output).await?;
    }
    fetch("deleting the job", browser.request(Method::DELETE, &path)).await?;
    Ok(format!("{} outputs came back with the right hashes", job.outputs.len()))
}

pub struct Clients {
    /// This verifies a certificate's chain and dates but not its name, because that is the
    /// operator's domain, which vp does not know.
    pub balancer: Client,
    s3: Client,
}

impl Clients {
    pub fn new(roots: &[Certificate]) -> Result<Self, Failure> {
        let build = |accepts_any_name| {
            // A proxy would have another address than the one that the security groups allow.
            client_builder()
                .no_proxy()
                .redirect(reqwest::redirect::Policy::none())
                .connect_timeout(CONNECT_TIMEOUT)
                .timeout(REQUEST_TIMEOUT)
                .pool_max_idle_per_host(0)
                .tls_certs_only(roots.iter().cloned())
                .tls_danger_accept_invalid_hostnames(accepts_any_name)
                .build()
                .map_err(to_failure("setting up TLS"))
        };
        Ok(Self { balancer: build(true)?, s3: build(false)? })
    }
}

/// A signed-in client of the web app.
struct Browser {
    clients: Clients,
    origin: String,
    content_security_policy: String,
    token: String,
}

impl Browser {
    async fn open(run: &Verification<'_>) -> Result<Self, Failure> {
        let clients = Clients::new(&load_roots())?;
        let origin = run.cloud.find_web_url().await?.trim_end_matches('/').to_owned();
        let load = async || fetch(&origin, clients.balancer.get(&origin)).await;
        let response = run.retry("opening the web app", run.grace_period(), load).await?;
        let content_security_policy = read_header(&response, "content-security-policy").to_owned();

        run.undo.has_user.set(true);
        let token = run.cloud.deployment.cluster_store().add_temporary_user(USER).await?;
        Ok(Self { clients, origin, content_security_policy, token })
    }

    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let url = format!("{}/api/{path}", self.origin);
        self.clients.balancer.request(method, url).bearer_auth(&self.token)
    }

    async fn upload(&self, video: &[u8]) -> Result<JobId, Failure> {
        let file = json!({"name": "vp verify.mp4", "bytes": video.len(), "multipart": true});
        let begin = self.request(Method::POST, "uploads").json(&file);
        let Upload { upload, part_bytes } = fetch_json("beginning the upload", begin).await?;

        for (number, part) in (1..).zip(video.chunks(part_bytes.get())) {
            self.upload_part(&upload, number, part).await?;
        }

        let complete = self.request(Method::POST, &format!("uploads/{upload}/complete"));
        let JobReference { job } = fetch_json("completing the upload", complete).await?;
        Ok(job)
    }

    async fn upload_part(&self, upload: &str, number: u32, part: &[u8]) -> Result<(), Failure> {
        let crc32 = BASE64_STANDARD.encode(crc32fast::hash(part).to_be_bytes());
        let sign = self.request(Method::POST, &format!("uploads/{upload}/parts"));
        let sign = sign.json(&json!({"number": number, "crc32": crc32}));
        let PartUrl { url } = fetch_json("signing a part", sign).await?;
        let url = self.parse_s3_url(&url)?;

        // S3 refuses a preflight unless one rule allows the origin, the method and the headers.
        let s3 = &self.clients.s3;
        let preflight = s3
            .request(Method::OPTIONS, url.clone())
            .header("access-control-request-method", "PUT")
            .header("access-control-request-headers", CHECKSUM_HEADER);
        self.fetch_cross_origin("the upload's CORS preflight", preflight).await?;

        let put = s3.put(url).header(CHECKSUM_HEADER, crc32).body(part.to_vec());
        self.fetch_cross_origin("uploading to S3", put).await.map(drop)
    }

    async fn download(&self, job: &JobId, output: &Output) -> Result<(), Failure> {
        let step = &format!("downloading {}", output.name);
        let path = format!("jobs/{job}/files/{}?download", output.name);
        let redirect = fetch(step, self.request(Method::GET, &path)).await?;
        let mut url = self.parse_s3_url(read_header(&redirect, "location"))?;

        let response = self.fetch_cross_origin(step, self.clients.s3.get(url.clone())).await?;
        let bytes = response.bytes().await.map_err(to_failure(step))?;
        let sha256 = match output.part_bytes {
            Some(size) => hash::digest_parts(bytes.chunks(size.get()).map(hash::digest)),
            None => hash::digest(&bytes),
        };
        if sha256 != output.sha256 {
            return fail(format!("{step}: its SHA-256 is not the one in the job's record"));
        }

        url.set_query(None);
        let status = self.clients.s3.get(url).send().await.map_err(to_failure(step))?.status();
        if status != StatusCode::FORBIDDEN {
            return fail(format!("{step} without a signature: {status} instead of 403"));
        }
        Ok(())
    }

    /// Parses a presigned URL, and fails if a browser would refuse to request it.
    fn parse_s3_url(&self, text: &str) -> Result<Url, Failure> {
        let url = Url::parse(text).map_err(|error| Failure::malformed("a presigned URL", error))?;
        let origin = url.origin().ascii_serialization();
        if origin != self.origin && !allows_connection(&self.content_security_policy, &origin) {
            return fail(format!("the web app's Content-Security-Policy forbids {origin}"));
        }
        Ok(url)
    }

    async fn fetch_cross_origin(
        &self,
        step: &str,
        request: RequestBuilder,
    ) -> Result<Response, Failure> {
        let response = fetch(step, request.header("origin", &self.origin)).await?;
        let status = response.status();
        if status.is_redirection() {
            return fail(format!("{step}: {status}, which S3 may answer for a new bucket"));
        }
        if !["*", &self.origin].contains(&read_header(&response, "access-control-allow-origin")) {
            return fail(format!("{step}: the bucket's CORS rules do not allow the web app"));
        }
        Ok(response)
    }
}

fn allows_connection(policy: &str, origin: &str) -> bool {
    let sources = policy.split(';').find_map(|rule| rule.trim().strip_prefix("connect-src "));
    sources.is_some_and(|sources| sources.split(' ').any(|source| source == origin))
}

fn read_header<'a>(response: &'a Response, name: &str) -> &'a str {
    response.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Sends a request, and fails at a status of 400 or more.
async fn fetch(step: &str, request: RequestBuilder) -> Result<Response, Failure> {
    let response = request.send().await.map_err(to_failure(step))?;
    let status = response.status();
    if status < StatusCode::BAD_REQUEST {
        return Ok(response);
    }

    let body = response.text().await.unwrap_or_default();
    let reason = parse_error(&body).map(|reason| format!(": {reason}")).unwrap_or_default();
    fail(format!("{step}: {status}{reason}"))
}

async fn fetch_json<T: DeserializeOwned>(
    step: &str,
    request: RequestBuilder,
) -> Result<T, Failure> {
    fetch(step, request).await?.json().await.map_err(to_failure(step))
}

/// Extracts only the message of the web app or of S3, because S3 also repeats the credentials.
fn parse_error(body: &str) -> Option<String> {
    if let Ok(json) = serde_json::from_str::<Value>(body) {
        return json["error"].as_str().map(str::to_owned);
    }
    let (_, rest) = body.split_once("<Message>")?;
    rest.split('<').next().map(str::to_owned)
}

/// Returns a function for `map_err` that leaves out the URL, because it may be presigned.
pub fn to_failure(step: &str) -> impl Fn(reqwest::Error) -> Failure {
    move |error| Failure::Check(format!("{step}: {}", with_causes(&error.without_url())))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::sync::Arc;

    use rustls::{ServerConfig, ServerConnection, StreamOwned, pki_types::PrivateKeyDer};

    use super::*;

    /// Serves HTTPS with a certificate for `name`. Returns a URL and the root to trust.
    fn serve_https(name: &str) -> (String, Certificate) {
        let issued = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        let key = PrivateKeyDer::Pkcs8(issued.signing_key.serialize_der().into());
        let chain = vec![issued.cert.der().clone()];
        let config = ServerConfig::builder_with_provider(vp_pki::PROVIDER.clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain, key);
        let config = Arc::new(config.unwrap());

        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://{}/?Signature=secret", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for socket in listener.incoming() {
                let connection = ServerConnection::new(config.clone()).unwrap();
                let mut stream = StreamOwned::new(connection, socket.unwrap());
                let mut lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
                if lines.any(|line| line.is_empty()) {
                    stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
                }
            }
        });
        (url, Certificate::from_der(issued.cert.der()).unwrap())
    }

    #[tokio::test]
    async fn only_the_balancer_may_have_a_certificate_for_another_name() {
        let (url, root) = serve_https("video.example.com");
        let clients = Clients::new(&[root]).unwrap();
        fetch("balancer", clients.balancer.get(&url)).await.unwrap();
        let problem = fetch("S3", clients.s3.get(&url)).await.unwrap_err().to_string();
        assert!(problem.contains("not valid for name") && !problem.contains("secret"), "{problem}");

        let (url, root) = serve_https("127.0.0.1");
        fetch("S3", Clients::new(&[root]).unwrap().s3.get(&url)).await.unwrap();
    }

    #[tokio::test]
    async fn the_certificate_of_the_balancer_needs_a_trusted_issuer() {
        let (url, _) = serve_https("video.example.com");
        let clients = Clients::new(&load_roots()).unwrap();
        let problem = fetch("balancer", clients.balancer.get(url)).await.unwrap_err().to_string();
        assert!(problem.contains("UnknownIssuer"), "{problem}");
    }

    #[test]
    fn the_policy_must_name_the_exact_origin_for_connections() {
        let policy = "img-src https://a.test; connect-src 'self' https://b.test; base-uri 'none'";
        assert!(allows_connection(policy, "https://b.test"));
        assert!(!allows_connection(policy, "https://a.test"));
        assert!(!allows_connection(policy, "https://b"));
    }

    #[test]
    fn only_the_message_of_an_error_is_kept() {
        let s3 = "<Error><Message>Expired.</Message><Token-0>secret</Token-0></Error>";
        assert_eq!(parse_error(s3).unwrap(), "Expired.");
        assert_eq!(parse_error(r#"{"error": "No."}"#).unwrap(), "No.");
        assert_eq!(parse_error("<html>502</html>"), None);
    }
}
