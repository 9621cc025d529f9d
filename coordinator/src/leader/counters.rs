//! Counters for the metrics (docs/operating/metrics.md).

use prometheus_client::metrics::{
    counter::Counter,
    histogram::{Histogram, exponential_buckets},
};

pub struct Counters {
    /// Counts the nodes that this coordinator declared lost.
    pub evictions: Counter,
    /// Counts the failed calls to EC2 and Auto Scaling.
    pub ec2_errors: Counter,
    /// Measures the seconds from a proposal until it is applied here.
    pub proposals: Histogram,
}

impl Default for Counters {
    fn default() -> Self {
        // The buckets range from half a millisecond to four seconds.
        let proposals = Histogram::new(exponential_buckets(0.0005, 2.0, 14));
        Self { evictions: Counter::default(), ec2_errors: Counter::default(), proposals }
    }
}
