//! Parses certificates. `verify` checks their signatures and lifetimes.

use std::net::IpAddr;

use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::name::Name;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The owner.
    pub name: Name,
    /// Only in nodes' certificates.
    pub serial: Option<Serial>,
    /// The only address from which the owner may connect; only in nodes' certificates.
    pub address: Option<IpAddr>,
    /// Unix time.
    pub not_before: u64,
    /// Unix time.
    pub not_after: u64,
}

/// Serial number of a node's certificate. A newer certificate has a greater one, also if another
/// leader issued it, because each term has only one leader. So nothing is stored, and clocks do not
/// matter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Serial {
    /// Raft term of the leader that issued the certificate.
    pub term: u64,
    /// Counter within the term.
    pub count: u64,
}

/// First byte of the serial number in a node's certificate. Below 0x80, so the number is positive.
const NODE: u8 = 0x01;
/// First byte of the serial number in all other certificates. Random bytes follow.
pub(crate) const OTHER: u8 = 0x02;

impl Serial {
    pub fn to_bytes(self) -> Vec<u8> {
        [&[NODE][..], &self.term.to_be_bytes(), &self.count.to_be_bytes()].concat()
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let (term, count) = bytes.strip_prefix(&[NODE])?.split_first_chunk::<8>()?;
        let count: [u8; 8] = count.try_into().ok()?;
        Some(Self { term: u64::from_be_bytes(*term), count: u64::from_be_bytes(count) })
    }
}

impl std::fmt::Display for Serial {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.term, self.count)
    }
}

/// Why a certificate was not issued by a cluster.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// Not X.509.
    #[error("it is not a certificate")]
    Malformed,
    /// It does not contain exactly one `vp://` name.
    #[error("it does not name exactly one member of a cluster")]
    Nameless,
}

impl Certificate {
    /// Parses a certificate without checking its signature.
    pub fn read(der: &[u8]) -> Result<Self, CertificateError> {
        let Ok(([], parsed)) = X509Certificate::from_der(der) else {
            return Err(CertificateError::Malformed);
        };
        let alternatives =
            parsed.subject_alternative_name().map_err(|_| CertificateError::Malformed)?;
        let names = alternatives.iter().flat_map(|extension| &extension.value.general_names);
        let mut name = None;
        let mut address = None;
        for one in names {
            match one {
                GeneralName::URI(text) if name.is_none() => {
                    name = Some(text.parse().map_err(|_| CertificateError::Nameless)?)
                }
                GeneralName::IPAddress(bytes) if address.is_none() => {
                    address = Some(ip(bytes).ok_or(CertificateError::Malformed)?)
                }
                _ => return Err(CertificateError::Nameless),
            }
        }
        let seconds =
            |time: x509_parser::time::ASN1Time| u64::try_from(time.timestamp()).unwrap_or(0);
        let validity = parsed.validity();
        Ok(Self {
            name: name.ok_or(CertificateError::Nameless)?,
            serial: Serial::read(parsed.raw_serial()),
            address,
            not_before: seconds(validity.not_before),
            not_after: seconds(validity.not_after),
        })
    }
}

fn ip(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_leaders_first_certificate_is_newer_than_an_earlier_ones_last() {
        assert!(Serial { term: 3, count: 0 } > Serial { term: 2, count: u64::MAX });
        assert!(Serial { term: 2, count: 2 } > Serial { term: 2, count: 1 });
    }

    #[test]
    fn a_serial_is_read_as_it_is_written_and_no_other_number_is_one() {
        let serial = Serial { term: 0x8000_0000_0000_0001, count: 7 };
        let bytes = serial.to_bytes();
        assert_eq!(Serial::read(&bytes), Some(serial));
        for wrong in
            [&bytes[1..], &bytes[..16], &[bytes.as_slice(), &[0]].concat(), &[OTHER; 17], &[]]
        {
            assert_eq!(Serial::read(wrong), None, "{wrong:?}");
        }
    }
}
