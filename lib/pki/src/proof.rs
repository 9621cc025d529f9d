//! The call back: before a coordinator issues a certificate to an instance, it connects to the
//! instance's address. This proves that the instance has the private key of the certificate
//! request.
//!
//! The proof is a TLS 1.3 handshake. The agent listens on a fixed port, and shows the public key of
//! its request instead of a certificate. Its signature covers random bytes from both sides, so
//! nobody can replay it.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::ServerName;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use vp_common::ports::ADDRESS_PROOF_PORT;

use crate::dial::connect;
use crate::request::KeyAndCsr;
use crate::tls;

/// Timeout of one handshake.
const ANSWER: Duration = Duration::from_secs(2);
/// Maximum number of concurrent handshakes.
const SLOTS: usize = 16;

/// Why there is no proof.
#[derive(Debug, thiserror::Error)]
pub enum ProofError {
    /// No answer, or not in time.
    #[error("no answer at {0}")]
    Silent(SocketAddr),
    /// The server has another key, or is no agent.
    #[error("the server at {address} does not have the key of the request")]
    Other { address: SocketAddr, source: std::io::Error },
    /// TLS could not be set up.
    #[error("the call back cannot be set up")]
    Setup(#[from] rustls::Error),
}

/// The coordinator's side: connects to `address` from `own`.
pub async fn ask(
    address: IpAddr,
    own: IpAddr,
    public_key: Vec<u8>,
    within: Duration,
) -> Result<(), ProofError> {
    let address = SocketAddr::new(address, ADDRESS_PROOF_PORT);
    let connector = TlsConnector::from(tls::asking(public_key)?);
    let asked = async {
        let stream = connect(address, Some(own)).await.map_err(|_| ProofError::Silent(address))?;
        let handshake = connector.connect(ServerName::IpAddress(address.ip().into()), stream).await;
        let answered = handshake.map_err(|source| ProofError::Other { address, source })?;
        // A server that did not choose this protocol is no agent, although TLS accepts it.
        if answered.get_ref().1.alpn_protocol() != Some(tls::PROOF) {
            return Err(ProofError::Other {
                address,
                source: std::io::Error::other("it speaks another protocol"),
            });
        }
        Ok(())
    };
    timeout(within, asked).await.map_err(|_| ProofError::Silent(address))?
}

/// The agent's side.
pub struct ChallengeResponder {
    listener: TcpListener,
    acceptor: TlsAcceptor,
}

impl ChallengeResponder {
    pub async fn bind(own: IpAddr, request: &KeyAndCsr) -> std::io::Result<Self> {
        let config =
            tls::proving(request.public_key(), request.key()).map_err(std::io::Error::other)?;
        Ok(Self {
            listener: TcpListener::bind(SocketAddr::new(own, ADDRESS_PROOF_PORT)).await?,
            acceptor: TlsAcceptor::from(config),
        })
    }

    /// Answers callers whose address `coordinator` accepts, for ever, and closes other connections.
    /// The answer is only the handshake.
    pub async fn run(self, coordinator: impl Fn(IpAddr) -> bool) {
        // More than there are coordinators, so one that hangs does not block the others.
        let slots = Arc::new(tokio::sync::Semaphore::new(SLOTS));
        loop {
            let Ok(slot) = slots.clone().acquire_owned().await else { return };
            let stream = match self.listener.accept().await {
                Ok((stream, from)) if coordinator(from.ip()) => stream,
                Ok(_) => continue,
                Err(_) => {
                    // For example, no file descriptor is free for the moment.
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    continue;
                }
            };
            let acceptor = self.acceptor.clone();
            tokio::spawn(async move {
                let _ = timeout(ANSWER, acceptor.accept(stream)).await;
                drop(slot);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::name::Name;

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 131, 7, 20));
    const ELSEWHERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 131, 7, 21));
    const COORDINATOR: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 131, 7, 10));

    fn fresh() -> KeyAndCsr {
        KeyAndCsr::new(&Name::node("dev", "i-1")).unwrap()
    }

    #[tokio::test]
    async fn only_the_instances_address_with_the_requests_key_is_proof() {
        let own = fresh();
        let other = fresh();
        let within = Duration::from_secs(5);
        let nobody = ask(HERE, COORDINATOR, own.public_key(), within).await;
        assert!(matches!(nobody, Err(ProofError::Silent(_))));
        let answering = tokio::spawn(
            ChallengeResponder::bind(HERE, &own).await.unwrap().run(|from| from == COORDINATOR),
        );
        ask(HERE, COORDINATOR, own.public_key(), within).await.unwrap();
        // A thief sent a request with its own key in the name of the instance. The instance's agent
        // answers with another key.
        assert!(matches!(
            ask(HERE, COORDINATOR, other.public_key(), within).await,
            Err(ProofError::Other { .. })
        ));
        // The thief answers too, but at another address.
        let thief = tokio::spawn(
            ChallengeResponder::bind(ELSEWHERE, &other)
                .await
                .unwrap()
                .run(|from| from == COORDINATOR),
        );
        assert!(matches!(
            ask(HERE, COORDINATOR, other.public_key(), within).await,
            Err(ProofError::Other { .. })
        ));
        answering.abort();
        thief.abort();
    }

    /// One server shows the right public key, but does not have the private key. The other has it,
    /// but uses another protocol. Both must fail.
    #[tokio::test]
    async fn a_public_key_without_its_private_key_and_another_protocol_are_no_proof() {
        let victim = fresh();
        let thief = fresh();
        let shown = tls::proving(victim.public_key(), thief.key()).unwrap();
        let mut other = (*tls::proving(victim.public_key(), victim.key()).unwrap()).clone();
        other.alpn_protocols = Vec::new();
        for (host, config) in [(23, shown), (24, Arc::new(other))] {
            let own = IpAddr::from([127, 131, 7, host]);
            let listener =
                TcpListener::bind(SocketAddr::new(own, ADDRESS_PROOF_PORT)).await.unwrap();
            let answering = tokio::spawn(
                ChallengeResponder { listener, acceptor: TlsAcceptor::from(config) }
                    .run(|from| from == COORDINATOR),
            );
            let answer = ask(own, COORDINATOR, victim.public_key(), Duration::from_secs(5)).await;
            assert!(matches!(answer, Err(ProofError::Other { .. })), "{host}: {answer:?}");
            answering.abort();
        }
    }

    #[tokio::test]
    async fn other_callers_and_a_hanging_coordinator_do_not_block_the_proof() {
        let request = fresh();
        let own = IpAddr::from([127, 131, 7, 22]);
        let answering = tokio::spawn(
            ChallengeResponder::bind(own, &request).await.unwrap().run(|from| from == COORDINATOR),
        );
        let mut idle = Vec::new();
        for from in [HERE, COORDINATOR] {
            for _ in 0..SLOTS - 1 {
                idle.push(
                    connect(SocketAddr::new(own, ADDRESS_PROOF_PORT), Some(from)).await.unwrap(),
                );
            }
        }
        ask(own, COORDINATOR, request.public_key(), Duration::from_secs(2)).await.unwrap();
        answering.abort();
    }
}
