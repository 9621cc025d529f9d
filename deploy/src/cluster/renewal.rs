//! Keeps the operator's certificate fresh, also during commands that run for days.
//!
//! Only the AWS identity can renew it, because that takes the root key. The coordinators issue
//! nothing to operators, so a stolen certificate cannot be traded for a newer one.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::LocalBoxFuture;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use vp_aws::{Session, account};
use vp_common::clock::{moment, unix_ms};
use vp_common::with_causes;
use vp_pki::{Credentials, Name, Who};

use crate::deployment::Deployment;
use crate::error::DeployError;
use crate::names::Names;
use crate::progress::Reporter;
use crate::trust::is_renewal_due;

/// The coordinators must stay usable during an outage of AWS, so a call waits no longer than this.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(300);

type FindSession = dyn Fn() -> LocalBoxFuture<'static, Result<Session, String>> + Send + Sync;

/// A directory with an operator's certificate, and the means to renew it.
pub struct Renewal {
    directory: PathBuf,
    find_session: Box<FindSession>,
    reporter: Reporter,
    last_attempt: Mutex<Option<Instant>>,
}

impl Renewal {
    /// `find_session` is called only when a renewal is due, because most calls need no AWS keys.
    pub fn new(
        directory: PathBuf,
        find_session: impl AsyncFnOnce() -> Result<Session, String> + Clone + Send + Sync + 'static,
        reporter: Reporter,
    ) -> Self {
        let find_session: Box<FindSession> = Box::new(move || Box::pin(find_session.clone()()));
        Self { directory, find_session, reporter, last_attempt: Mutex::default() }
    }

    /// Reads the certificate, after renewing it if that is due. A failed renewal is only a warning,
    /// because the old certificate may be valid for hours.
    pub async fn load(&self) -> Result<Credentials, DeployError> {
        let mut last_attempt = self.last_attempt.lock().await;
        let credentials = load_certificate(&self.directory)?;
        let certificate = credentials
            .certificate()
            .map_err(|error| DeployError::unusable("your certificate", &error))?;
        let has_just_tried = last_attempt.is_some_and(|attempt| attempt.elapsed() < RETRY_DELAY);
        if has_just_tried || !is_renewal_due(&certificate, unix_ms() / 1000) {
            return Ok(credentials);
        }

        *last_attempt = Some(Instant::now());
        let reason = match timeout(RENEWAL_TIMEOUT, Box::pin(self.renew(certificate.name))).await {
            Ok(Ok(())) => return load_certificate(&self.directory),
            Ok(Err(error)) => with_causes(&error),
            Err(_) => "AWS did not respond in time".to_owned(),
        };
        self.reporter.note(&format!(
            "warning: your certificate is valid until {} UTC, and was not renewed ({reason}); \
             start `vpctl cloud shell` with valid keys, or run `vpctl dev up` for a local region",
            &moment(certificate.not_after * 1000)[.."YYYY-MM-DD hh:mm".len()]
        ));
        Ok(credentials)
    }

    async fn renew(&self, owner: Name) -> Result<(), DeployError> {
        let Who::Operator { rank, name } = owner.who else {
            return Err(DeployError::NoCertificate {
                reason: format!("it belongs to {}", owner.who),
            });
        };
        let session = (self.find_session)().await.map_err(DeployError::Setting)?;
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

/// Reads an operator's certificate as it is, without renewing it.
pub fn load_certificate(directory: &Path) -> Result<Credentials, DeployError> {
    Credentials::load(directory)
        .map_err(|error| DeployError::NoCertificate { reason: with_causes(&error) })
}
