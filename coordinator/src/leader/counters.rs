//! Counters for the metrics (docs/operating/metrics.md).

use prometheus_client::metrics::{
    counter::Counter,
    histogram::{Histogram, exponential_buckets},
};

pub struct Counters {
    /// Nodes that this coordinator declared lost.
    pub evictions: Counter,
    /// Failed calls to EC2 and Auto Scaling.
    pub ec2_errors: Counter,
    /// Seconds from a proposal until it is applied here.
    pub proposals: Histogram,
}

impl Default for Counters {
    fn default() -> Self {
        // From half a millisecond to four seconds.
        let proposals = Histogram::new(exponential_buckets(0.0005, 2.0, 14));
        Self { evictions: Counter::default(), ec2_errors: Counter::default(), proposals }
    }
}
