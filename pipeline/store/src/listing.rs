//! Reads many records in such a way that a damaged one hides none of the others.

use serde::Serialize;
use vp_aws::s3::StoreError;

/// A record that cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, thiserror::Error)]
#[error("s3://{place} is damaged: {reason}")]
pub struct Damaged {
    /// `BUCKET/KEY`.
    pub place: String,
    pub reason: String,
}

/// The readable records of one kind, and the damaged ones, which the caller reports.
#[derive(Debug)]
pub struct Listing<T> {
    pub records: Vec<T>,
    pub damaged: Vec<Damaged>,
}

impl<T> Default for Listing<T> {
    fn default() -> Self {
        Self { records: Vec::new(), damaged: Vec::new() }
    }
}

impl<T> Listing<T> {
    /// Sorts the results of reads. `None` is a record that was deleted after it had been listed.
    ///
    /// # Errors
    /// A read has failed for another reason than its content.
    pub fn from_reads(
        reads: impl IntoIterator<Item = Result<Option<T>, StoreError>>,
    ) -> Result<Self, StoreError> {
        let mut listing = Self::default();
        for read in reads {
            let record = listing.skip_damaged(read)?;
            listing.records.extend(record);
        }
        Ok(listing)
    }

    /// Passes on the result of a read, but notes a damaged record and treats it as missing.
    pub fn skip_damaged<R>(
        &mut self,
        read: Result<Option<R>, StoreError>,
    ) -> Result<Option<R>, StoreError> {
        let Err(StoreError::Malformed { place, reason }) = read else { return read };
        self.damaged.push(Damaged { place, reason });
        Ok(None)
    }
}
