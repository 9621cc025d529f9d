//! Attacks on authentication: forged, expired and foreign certificates, connections without a
//! request, and servers that pretend to be a coordinator.

use std::{net::IpAddr, time::Duration};

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair, SanType};
use rustls::pki_types::ServerName;
use tokio::{io::AsyncWriteExt, net::TcpListener, task::JoinSet};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use vp_chaos::{coordinators::CLUSTER, root::now_s};
use vp_pki::{
    Authority, Credentials, DialError, Name, Rank, Request, Serial, request::KeyAndCsr, tls,
};

use super::{attack, until_ended};

/// The credentials of a node, valid for an hour from `now_s`.
fn node(authority: &Authority, key: &KeyAndCsr, now_s: u64) -> Credentials {
    let request = Request::read(key.der()).unwrap();
    let address = IpAddr::from([127, 0, 0, 1]);
    let serial = Serial { term: 1, count: 1 };
    let hour = Duration::from_secs(3600);
    key.granted(authority.node(&request, address, serial, now_s, hour).unwrap())
}

/// A node signs the certificate of a coordinator, and presents its own one as the intermediate.
fn signed_by_node(authority: &Authority, key: &KeyAndCsr) -> Credentials {
    let node = node(authority, key, now_s());
    let signer = KeyPair::try_from(key.key()).unwrap();
    let issuer = Issuer::from_ca_cert_der(&node.chain()[0], signer).unwrap();
    let mut parameters = CertificateParams::default();
    let name = Name::coordinator(CLUSTER, 1).to_string();
    parameters.subject_alt_names = vec![SanType::URI(name.try_into().unwrap())];
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let forged = parameters.signed_by(issuer.key(), &issuer).unwrap();
    Credentials::new([vec![forged.der().clone()], node.chain().to_vec()].concat(), key.key())
}

#[test]
#[ignore = "needs the binaries in bin/: run make test"]
fn a_caller_without_a_valid_certificate_of_this_cluster_is_refused() {
    attack(async |cluster| {
        let root = cluster.coordinators.root();
        let ours = &root.authority;
        let other = Authority::create(CLUSTER).unwrap();
        let now = now_s();
        let too_early = now - 13 * 3600;
        let key = |name| KeyAndCsr::new(&Name::node(name, "i-1")).unwrap();
        for (what, own) in [
            ("none", None),
            ("an admin's of another root", Some(other.operator(Rank::Admin, "eve", now).unwrap())),
            ("a coordinator's of another root", Some(other.coordinator(2).unwrap())),
            ("a node's of another root", Some(node(&other, &key(CLUSTER), now))),
            ("an expired one", Some(node(ours, &key(CLUSTER), now - 3700))),
            ("one that is not valid yet", Some(node(ours, &key(CLUSTER), now + 3700))),
            ("an expired admin's", Some(ours.operator(Rank::Admin, "ada", too_early).unwrap())),
            ("one of another cluster", Some(node(ours, &key("prod"), now))),
            ("one that a node has signed", Some(signed_by_node(ours, &key(CLUSTER)))),
        ] {
            let from = cluster.unused_address(1);
            let outcome = cluster.connect(cluster.leader, from, own.as_ref()).await;
            assert!(matches!(outcome, Err(DialError::Refused { .. })), "{what}: {outcome:?}");
        }
    });
}

/// A frame of HTTP/2.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Four callers send frames for ever, and read no answer.
#[test]
#[ignore = "needs the binaries in bin/: run make test"]
fn endless_connections_without_a_complete_request_are_closed() {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    const POST: &[u8] = &[0x83, 0x86, 0x84];
    let pings = |_: u32| frame(6, 0, 0, &[7; 8]).repeat(100);
    let settings = |_: u32| frame(4, 0, 0, &[]).repeat(100);
    let streams_with_reset =
        |stream| [frame(1, 5, stream, POST), frame(3, 0, stream, &[0, 0, 0, 8])].concat();
    let headers_without_end = |number: u32| match number {
        1 => frame(1, 0, 1, POST),
        _ => frame(9, 0, 1, &[&[0, 1, b'x', 100][..], &[b'v'; 100]].concat()),
    };
    let floods: [fn(u32) -> Vec<u8>; 4] =
        [pings, settings, streams_with_reset, headers_without_end];
    attack(async |cluster| {
        let root = cluster.coordinators.root();
        let own = root.operator(Rank::Viewer, "eve", now_s()).unwrap();
        let connector = TlsConnector::from(tls::client(&own.roots(), Some(&own)).unwrap());
        let name = ServerName::IpAddress(cluster.leader.ip().into());
        let mut callers = JoinSet::new();
        for frames in floods {
            let tcp = vp_pki::dial::connect(cluster.leader, None).await.unwrap();
            let mut stream = connector.connect(name.clone(), tcp).await.unwrap();
            callers.spawn(async move {
                stream.write_all(&[PREFACE, &frame(4, 0, 0, &[])].concat()).await.unwrap();
                let mut number = 1;
                while stream.write_all(&frames(number)).await.is_ok() {
                    number += 2;
                }
            });
        }
        until_ended(callers.join_all()).await;
    });
}

#[tokio::test]
#[ignore = "needs the binaries in bin/: run make test"]
async fn a_client_refuses_a_server_that_is_no_coordinator_of_its_cluster() {
    let ours = Authority::create(CLUSTER).unwrap();
    let other = Authority::create(CLUSTER).unwrap();
    let client = tls::client(&ours.hashes(), None).unwrap();
    let key = KeyAndCsr::new(&Name::node(CLUSTER, "i-1")).unwrap();
    for own in [node(&ours, &key, now_s()), other.coordinator(1).unwrap()] {
        let server = TlsAcceptor::from(tls::anybody(&own).unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let served = async { server.accept(listener.accept().await.unwrap().0).await };
        let (outcome, _) = tokio::join!(vp_chaos::connect(address, &client), served);
        assert!(matches!(outcome, Err(DialError::Untrusted { .. })), "{outcome:?}");
    }
}
