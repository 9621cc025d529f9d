//! Chooses a sample of a batch's items, and infers the CPU time of all of them. It does no I/O.
//!
//! The items are sorted by size and divided into *strata* of about equal weight, and one item
//! represents each stratum. A file that is a large part of the batch is thus always measured.

use std::cmp::Reverse;

use super::records::ListedItem;

/// An item's weight is its size plus this share of the mean size, because even a tiny file takes
/// some time.
const BASE_WEIGHT_SHARE: f64 = 0.25;
/// About 95% of estimates lie within this many standard errors of the truth.
const MARGIN_STANDARD_ERRORS: f64 = 2.0;

/// Items of similar size.
#[derive(Debug)]
pub struct Stratum {
    pub representative: ListedItem,
    pub item_count: usize,
    weight: f64,
    representative_weight: f64,
}

/// The CPU time of all items.
#[derive(Debug, PartialEq)]
pub struct Total {
    pub cpu_s: f64,
    /// How far off `cpu_s` may be because only some of the items were measured.
    pub margin_s: f64,
}

/// Divides the items into at most `max_strata` strata, the largest items first.
pub fn stratify(items: &[ListedItem], max_strata: usize) -> Vec<Stratum> {
    let mean_size = items.iter().map(|item| item.size as f64).sum::<f64>() / items.len() as f64;
    let weigh = |item: &ListedItem| item.size as f64 + (BASE_WEIGHT_SHARE * mean_size).max(1.0);

    let mut sorted: Vec<&ListedItem> = items.iter().collect();
    sorted.sort_by_key(|item| Reverse(item.size));
    let mut remaining = sorted.into_iter().peekable();
    let mut remaining_weight: f64 = items.iter().map(weigh).sum();

    let mut strata = Vec::new();
    while let Some(largest) = remaining.next() {
        let target_weight = remaining_weight / (max_strata - strata.len()) as f64;
        let mut members = vec![largest];
        let mut weight = weigh(largest);
        while let Some(item) = remaining.next_if(|item| weight + weigh(item) / 2.0 < target_weight)
        {
            members.push(item);
            weight += weigh(item);
        }
        remaining_weight -= weight;

        let median = members[members.len() / 2];
        strata.push(Stratum {
            representative: median.clone(),
            item_count: members.len(),
            weight,
            representative_weight: weigh(median),
        });
    }
    strata
}

/// Scales up `measured_s`, which has the CPU time of each stratum's representative.
pub fn extrapolate(strata: &[Stratum], measured_s: &[f64]) -> Total {
    let find_rate = |index: usize| measured_s[index] / strata[index].representative_weight;

    let mut cpu_s = 0.0;
    let mut variance = 0.0;
    for (index, stratum) in strata.iter().enumerate() {
        cpu_s += stratum.weight * find_rate(index);

        // One measurement shows no spread, so the difference from a neighbouring stratum stands in
        // for it. This is the successive difference estimator of survey sampling.
        let neighbour = if index == 0 { 1.min(strata.len() - 1) } else { index - 1 };
        let difference_s = stratum.weight * (find_rate(index) - find_rate(neighbour));
        let unmeasured_share = 1.0 - 1.0 / stratum.item_count as f64;
        variance += unmeasured_share * difference_s.powi(2) / 2.0;
    }
    Total { cpu_s, margin_s: MARGIN_STANDARD_ERRORS * f64::sqrt(variance) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(sizes: impl IntoIterator<Item = u64>) -> Vec<ListedItem> {
        let build = |size| ListedItem { size, ..ListedItem::default() };
        sizes.into_iter().map(build).collect()
    }

    /// Returns the estimate from a sample of 40, and the true CPU time.
    fn estimate(items: &[ListedItem], cost_s: impl Fn(u64) -> f64) -> (Total, f64) {
        let strata = stratify(items, 40);
        let measured_s: Vec<f64> =
            strata.iter().map(|stratum| cost_s(stratum.representative.size)).collect();
        (extrapolate(&strata, &measured_s), items.iter().map(|item| cost_s(item.size)).sum())
    }

    #[test]
    fn strata_have_similar_weights_and_cover_all_items() {
        for (case, sizes, expected) in [
            ("no items", vec![], vec![]),
            ("few items", vec![5, 900], vec![1, 1]),
            ("equal items", vec![7; 9], vec![3, 3, 3]),
            ("empty files", vec![0; 6], vec![2, 2, 2]),
            ("one huge file", vec![1, 1, 9000, 1, 1], vec![1, 2, 2]),
        ] {
            let strata = stratify(&list(sizes), 3);
            let counts: Vec<usize> = strata.iter().map(|stratum| stratum.item_count).collect();
            assert_eq!(counts, expected, "{case}");
        }
    }

    #[test]
    fn a_batch_that_is_measured_entirely_has_no_margin() {
        for count in [0, 1, 40] {
            let (total, true_s) = estimate(&list(0..count), |size| (size % 7) as f64);
            assert!((total.cpu_s - true_s).abs() < 1e-6 && total.margin_s == 0.0, "{total:?}");
        }
    }

    #[test]
    fn a_few_films_are_not_lost_among_clips_and_documents() {
        let documents = 1000..51_000;
        let clips = (1000..6000).map(|size| size * 5000);
        let films = (10..30).map(|size| size * 200_000_000);
        let items = list(documents.chain(clips).chain(films));

        let (total, true_s) = estimate(&items, |size| match size {
            ..1_000_000 => 0.0,
            1_000_000..1_000_000_000 => 1.0 + size as f64 / 2e6,
            _ => size as f64 / 5e5,
        });
        assert!((total.cpu_s / true_s - 1.0).abs() < 0.1, "{total:?} against {true_s}");
    }

    #[test]
    fn the_margin_usually_covers_the_error_if_bitrates_differ_tenfold() {
        let items = list((1..2000).map(|number| number * number));
        let mut covered = 0;
        for seed in 0..40 {
            let (total, true_s) = estimate(&items, |size| {
                let hash = crc32fast::hash(format!("{seed} {size}").as_bytes());
                size as f64 * f64::from(1 + hash % 10)
            });
            assert!(total.margin_s < 0.3 * true_s, "{total:?} against {true_s}");
            covered += u32::from((total.cpu_s - true_s).abs() <= total.margin_s);
        }
        assert!(covered >= 34, "{covered} of 40");
    }
}
