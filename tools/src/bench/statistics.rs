//! The ratio of two noisy measurements, with a confidence interval.

use serde::Serialize;

/// Degrees of freedom and the two-sided 99 % quantile of Student's t.
#[rustfmt::skip]
const T_QUANTILES: [(f64, f64); 12] = [
    (1.0, 63.66), (2.0, 9.92), (3.0, 5.84), (4.0, 4.60), (5.0, 4.03), (6.0, 3.71),
    (7.0, 3.50), (8.0, 3.36), (10.0, 3.17), (15.0, 2.95), (20.0, 2.85), (30.0, 2.75),
];

/// Geometric means, and the range that holds `b / a` with a confidence of 99 %.
#[derive(Debug, Serialize)]
pub struct Ratio {
    pub a: f64,
    pub b: f64,
    pub low: f64,
    pub high: f64,
    /// The interval includes both no change and a large one.
    pub(super) inconclusive: bool,
}

impl Ratio {
    /// Welch's interval on logarithms, because the noise of times is multiplicative. `None` unless
    /// each side has two samples and all are positive.
    pub fn estimate(a: &[f64], b: &[f64]) -> Option<Ratio> {
        let a = LogMean::of(a)?;
        let b = LogMean::of(b)?;
        let variance = a.variance + b.variance;
        let weights = a.variance.powi(2) / a.freedom + b.variance.powi(2) / b.freedom;
        let freedom = variance.powi(2) / weights + 1e-9;
        // Rounding the degrees of freedom down widens the interval.
        let (_, t) = T_QUANTILES.iter().rfind(|row| row.0 <= freedom).unwrap_or(&T_QUANTILES[0]);
        let margin = t * variance.sqrt();
        Some(Ratio {
            a: a.mean.exp(),
            b: b.mean.exp(),
            low: (b.mean - a.mean - margin).exp(),
            high: (b.mean - a.mean + margin).exp(),
            inconclusive: false,
        })
    }
}

struct LogMean {
    mean: f64,
    /// Variance of the mean, not of the samples.
    variance: f64,
    freedom: f64,
}

impl LogMean {
    fn of(samples: &[f64]) -> Option<LogMean> {
        let count = samples.len() as f64;
        let mean = samples.iter().map(|sample| sample.ln()).sum::<f64>() / count;
        let squares: f64 = samples.iter().map(|sample| (sample.ln() - mean).powi(2)).sum();
        let freedom = count - 1.0;
        let variance = squares / freedom / count;
        variance.is_finite().then_some(LogMean { mean, variance, freedom })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::random::Random;

    #[test]
    fn interval_misses_the_true_ratio_at_most_once_in_a_hundred() {
        let mut random = Random::new(1);
        let mut samples = |scale: f64| -> [f64; 5] {
            std::array::from_fn(|_| {
                scale * (0..12).map(|_| random.draw_fraction()).sum::<f64>().exp()
            })
        };
        let ratios = (0..5000).map(|_| Ratio::estimate(&samples(1.0), &samples(2.0)).unwrap());
        let misses = ratios.filter(|ratio| !(ratio.low..ratio.high).contains(&2.0)).count();
        assert!((10..=55).contains(&misses), "{misses}");
    }

    #[test]
    fn too_few_or_zero_samples_give_no_estimate() {
        for samples in [&[][..], &[1.0], &[1.0, 0.0]] {
            assert!(Ratio::estimate(samples, &[1.0, 2.0]).is_none());
        }
    }
}
