//! Keeps the operator's certificate fresh, also during commands that run for days.
//!
//! Only the AWS identity can renew it, because that takes the root key. The coordinators issue
//! nothing to operators, so a stolen certificate cannot be traded for a newer one.

use std::path::PathBuf;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use vp_aws::{Session, account};
use vp_common::clock::{moment, unix_ms};
use vp_common::with_causes;
use vp_deploy::{Deployment, Names, is_renewal_due};
use vp_pki::{Credentials, Name, Who};

use crate::arguments::ContextArguments;
use crate::context::{Context, load_certificate};
use crate::failure::Failure;
use crate::terminal::Screen;

/// The coordinators must stay usable during an outage of AWS, so a call waits no longer than this.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(300);

/// Where the AWS credentials come from.
#[derive(Debug)]
pub enum AwsAccess {
    Session(Box<Session>),
    /// The environment or a local region, which is looked at only when a renewal is due.
    Context(ContextArguments),
}

/// A directory with an operator's certificate, and the means to renew it.
#[derive(Debug)]
pub struct Renewal {
    directory: PathBuf,
    access: AwsAccess,
    screen: Screen,
    last_attempt: Mutex<Option<Instant>>,
}

impl Renewal {
    pub fn new(directory: PathBuf, access: AwsAccess, screen: &Screen) -> Self {
        Self { directory, access, screen: screen.clone(), last_attempt: Mutex::default() }
    }

    /// Reads the certificate, after renewing it if that is due. A failed renewal is only a warning,
    /// because the old certificate may be valid for hours.
    pub async fn load(&self) -> Result<Credentials, Failure> {
        let mut last_attempt = self.last_attempt.lock().await;
        let credentials = load_certificate(&self.directory)?;
        let certificate = credentials
            .certificate()
            .map_err(|error| Failure::malformed("your certificate", error))?;
        let has_just_tried = last_attempt.is_some_and(|attempt| attempt.elapsed() < RETRY_DELAY);
        if has_just_tried || !is_renewal_due(&certificate, unix_ms() / 1000) {
            return Ok(credentials);
        }

        *last_attempt = Some(Instant::now());
        let reason = match timeout(RENEWAL_TIMEOUT, Box::pin(self.renew(certificate.name))).await {
            Ok(Ok(())) => return load_certificate(&self.directory),
            Ok(Err(failure)) => with_causes(&failure),
            Err(_) => "AWS did not respond in time".to_owned(),
        };
        self.screen.note(&format!(
            "warning: your certificate is valid until {} UTC, and was not renewed ({reason}); \
             start `vpctl cloud shell` with valid keys, or run `vpctl dev up` for a local region",
            &moment(certificate.not_after * 1000)[.."YYYY-MM-DD hh:mm".len()]
        ));
        Ok(credentials)
    }

    async fn renew(&self, owner: Name) -> Result<(), Failure> {
        let Who::Operator { rank, name } = owner.who else {
            return Err(Failure::NoCertificate { reason: format!("it belongs to {}", owner.who) });
        };
        let session = match &self.access {
            AwsAccess::Session(session) => Session::clone(session),
            AwsAccess::Context(flags) => Context::find(flags).session().await?,
        };
        let identity = account::identity(session.shared()).await?;
        // An emulated AWS has the same identity for everybody.
        let is_emulated = session.shared().endpoint_url().is_some();
        let name = if is_emulated { &name } else { identity.name() };

        let region = session.shared().region().map(ToString::to_string).unwrap_or_default();
        let names = Names { cluster: owner.cluster, account: identity.account.clone(), region };
        let trust = Deployment::new(names, &session).load_trust().await?;
        trust.renew_operator(rank, name, &self.directory)?;
        Ok(())
    }
}
