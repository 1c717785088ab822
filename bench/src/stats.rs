//! Medians and confidence intervals.
//!
//! Absolute figures on a shared disk do not repeat, but ratios within a round do. The bootstrap has a fixed seed, so the
//! same samples always give the same interval.

use std::fmt;

use serde::{Deserialize, Serialize};

const RESAMPLES: usize = 2000;
/// With fewer rounds, the bootstrap says little more than their range, which is given instead.
const FEWEST_FOR_INTERVAL: usize = 7;
const SEED: u64 = 0x5ea_0a11;

/// A median with its 95 % interval, or with the range of the values if there are fewer than seven.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Estimate {
    /// The median.
    pub median: f64,
    /// The lower bound of the interval.
    pub low: f64,
    /// The upper bound of the interval.
    pub high: f64,
}

/// The middle value; of an even count, the mean of the two in the middle.
pub fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_unstable_by(f64::total_cmp);
    let (low, high) = (sorted[(sorted.len() - 1) / 2], sorted[sorted.len() / 2]);
    f64::midpoint(low, high)
}

impl fmt::Display for Estimate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self { median, low, high }, digits) = (self, f.precision().unwrap_or(2));
        if low >= high {
            return write!(f, "{median:.digits$}");
        }
        write!(f, "{median:.digits$} ({low:.digits$} to {high:.digits$})")
    }
}

impl Estimate {
    /// Estimates the median of `values[i] / to[i]`, pairing measurements of the same round.
    pub fn of_ratios(values: &[f64], to: &[f64]) -> Self {
        Self::of(&values.iter().zip(to).map(|(value, to)| value / to).collect::<Vec<_>>())
    }

    /// Estimates the median of `values`, which must not be empty.
    pub fn of(values: &[f64]) -> Self {
        assert!(!values.is_empty(), "a median needs at least one value");
        if values.len() < FEWEST_FOR_INTERVAL {
            let low = values.iter().copied().fold(f64::INFINITY, f64::min);
            return Self { median: median(values), low, high: values.iter().copied().fold(low, f64::max) };
        }
        let mut random = fastrand::Rng::with_seed(SEED);
        let mut again = || {
            let resampled: Vec<f64> = values.iter().map(|_| values[random.usize(..values.len())]).collect();
            median(&resampled)
        };
        let mut medians: Vec<f64> = (0..RESAMPLES).map(|_| again()).collect();
        medians.sort_unstable_by(f64::total_cmp);
        let at = |per_mille: usize| medians[(RESAMPLES - 1) * per_mille / 1000];
        Self { median: median(values), low: at(25), high: at(975) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_lies_in_its_interval() {
        let values: Vec<f64> = (1..=41).map(f64::from).collect();
        let estimate = Estimate::of(&values);
        assert!((estimate.median - 21.0).abs() < 1e-9, "{estimate:?}");
        assert!(estimate.low < 21.0 && estimate.low > 10.0, "{estimate:?}");
        assert!(estimate.high > 21.0 && estimate.high < 32.0, "{estimate:?}");
        assert!((median(&[1.0, 4.0]) - 2.5).abs() < 1e-9);
    }

    #[test]
    fn one_value_has_no_spread() {
        let estimate = Estimate::of(&[3.0]);
        assert!((estimate.low - 3.0).abs() < 1e-9 && (estimate.high - 3.0).abs() < 1e-9, "{estimate:?}");
    }
}
