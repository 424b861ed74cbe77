//! The range and the ticks of a chart's axis.

use super::format_number;

pub struct Axis {
    pub(super) title: String,
    is_log: bool,
    ticks: Vec<(f64, String)>,
}

impl Axis {
    /// A linear axis always includes 0.
    pub fn linear(title: &str) -> Axis {
        Axis { title: title.to_owned(), is_log: false, ticks: Vec::new() }
    }

    /// A logarithmic axis shows only points above 0.
    pub fn log(title: &str) -> Axis {
        Axis { is_log: true, ..Axis::linear(title) }
    }

    /// Replaces the automatic ticks by these values and their labels.
    pub fn with_ticks(self, ticks: impl IntoIterator<Item = (f64, String)>) -> Axis {
        Axis { ticks: ticks.into_iter().collect(), ..self }
    }

    pub(super) fn can_show(&self, value: f64) -> bool {
        value.abs() < 1e100 && (!self.is_log || value > 1e-100)
    }

    /// Chooses a range with round ends for values that the axis can show.
    pub(super) fn fit_scale(&self, values: impl Iterator<Item = f64>) -> Scale {
        let ranges = values.map(|value| (value, value));
        let (min, max) = ranges.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1))).unwrap_or((1.0, 1.0));
        let round = match self.is_log {
            true => choose_log_ticks(min, max),
            false => choose_linear_ticks(min.min(0.0), max.max(0.0)),
        };
        let low = round.first().copied().unwrap_or(min);
        let high = round.last().copied().unwrap_or(max);
        let ticks = if self.ticks.is_empty() {
            round.into_iter().map(|value| (value, format_number(value))).collect()
        } else {
            self.ticks.iter().filter(|(value, _)| (low..=high).contains(value)).cloned().collect()
        };
        Scale { low, high, is_log: self.is_log, ticks }
    }
}

pub(super) struct Scale {
    low: f64,
    high: f64,
    is_log: bool,
    pub ticks: Vec<(f64, String)>,
}

impl Scale {
    /// 0 at the low end of the axis, 1 at the high end.
    pub fn locate_value(&self, value: f64) -> f64 {
        match self.is_log {
            true => (value / self.low).ln() / (self.high / self.low).ln(),
            false => (value - self.low) / (self.high - self.low),
        }
    }
}

fn choose_linear_ticks(min: f64, max: f64) -> Vec<f64> {
    let max = if max - min > 1e-100 { max } else { min + 1.0 };
    let least_step = (max - min) / 7.0;
    let power = 10f64.powf(least_step.log10().floor());
    let step =
        [1.0, 2.0, 5.0].into_iter().find(|n| n * power >= least_step).unwrap_or(10.0) * power;
    ((min / step).floor() as i64..=(max / step).ceil() as i64).map(|n| n as f64 * step).collect()
}

fn choose_log_ticks(min: f64, max: f64) -> Vec<f64> {
    let (min, max) = if max / min < 1.05 { (min / 1.05, max * 1.05) } else { (min, max) };
    let factors: &[f64] = match max / min {
        ..3.5 => return choose_linear_ticks(min, max),
        ..300.0 => &[1.0, 2.0, 5.0],
        _ => &[1.0],
    };
    let decades = min.log10().floor() as i32 - 1..=max.log10().ceil() as i32 + 1;
    let all: Vec<f64> =
        decades.flat_map(|decade| factors.iter().map(move |n| n * 10f64.powi(decade))).collect();
    let first = all.iter().rposition(|&tick| tick <= min).unwrap_or(0);
    let last = all.iter().position(|&tick| tick >= max).unwrap_or(first);
    all[first..=last].to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn every_value_lies_on_the_axis(low in -9.0..9.0f64, span in 0.0..2.0f64, is_log: bool) {
            let values = [10f64.powf(low), 10f64.powf(low + span * span)];
            let scale = Axis { is_log, ..Axis::linear("") }.fit_scale(values.into_iter());
            assert!((2..=12).contains(&scale.ticks.len()), "{:?}", scale.ticks);
            for value in values {
                let position = scale.locate_value(value);
                assert!((-1e-9..1.000_001).contains(&position), "{:?}", scale.ticks);
            }
        }
    }
}
