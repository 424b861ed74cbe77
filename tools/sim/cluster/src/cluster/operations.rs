//! Selects the client steps of a run, so that a failing run can be minimized.
//!
//! Each step has its own random generator: leaving one out changes neither the others nor, if the
//! selection has start times, when they start.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use coronet_lsm::env::Nanos;

/// A client and one of its steps, both counted from 1.
pub type StepId = (u64, u64);

/// Bound on the length of a parsed range of steps.
const MAX_STEPS_PER_RANGE: u64 = 1_000_000;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Selected steps and their start times. Without a start time a step begins after a random pause.
///
/// As text: `1.4,2.7-9` selects step 4 of client 1 and steps 7 to 9 of client 2; `1.4@2.5` starts
/// step 4 of client 1 at 2.5 seconds of virtual time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StepSelection(pub BTreeMap<StepId, Option<Nanos>>);

impl StepSelection {
    /// Selects these operations at their original start times.
    pub fn from_operations(operations: &[Operation]) -> StepSelection {
        StepSelection(
            operations.iter().map(|operation| (operation.step, Some(operation.at))).collect(),
        )
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Operation {
    /// Index of the key.
    pub key: usize,
    pub step: StepId,
    /// Start, in virtual time.
    pub at: Nanos,
}

fn has_only_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Parses seconds with up to nine decimals.
fn parse_seconds(text: &str) -> Option<Nanos> {
    let (whole, part) = text.split_once('.').unwrap_or((text, "0"));
    if part.len() > 9 || !has_only_digits(whole) || !has_only_digits(part) {
        return None;
    }
    let whole = whole.parse::<u64>().ok()?;
    let nanos = format!("{part:0<9}").parse::<u64>().ok()?;
    whole.checked_mul(NANOS_PER_SECOND)?.checked_add(nanos).map(Nanos)
}

impl FromStr for StepSelection {
    type Err = String;

    fn from_str(text: &str) -> Result<StepSelection, String> {
        let mut chosen = BTreeMap::new();
        for item in text.split(',').filter(|item| !item.is_empty()) {
            let expected = || format!("invalid step {item:?}: use the form 2.7, 2.7-9 or 2.7@1.5");
            let (item, at) = match item.split_once('@') {
                Some((item, at)) => (item, Some(parse_seconds(at).ok_or_else(expected)?)),
                None => (item, None),
            };
            let number = |text: &str| text.parse::<u64>().map_err(|_| expected());
            let (client, steps) = item.split_once('.').ok_or_else(expected)?;
            let (first, last) = steps.split_once('-').unwrap_or((steps, steps));
            let client = number(client)?;
            let first = number(first)?;
            let last = number(last)?;
            let is_range = last != first;
            if last.saturating_sub(first) > MAX_STEPS_PER_RANGE || (is_range && at.is_some()) {
                return Err(expected());
            }
            chosen.extend((first..=last).map(|step| ((client, step), at)));
        }
        Ok(StepSelection(chosen))
    }
}

impl fmt::Display for StepSelection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut steps = self.0.iter().map(|(step, at)| (*step, *at)).peekable();
        let mut comma = "";
        while let Some(((client, first), at)) = steps.next() {
            let mut last = first;
            while at.is_none() && steps.next_if_eq(&((client, last + 1), None)).is_some() {
                last += 1;
            }
            write!(f, "{comma}{client}.{first}")?;
            match at {
                Some(Nanos(at)) => {
                    write!(f, "@{}.{:09}", at / NANOS_PER_SECOND, at % NANOS_PER_SECOND)?
                }
                None if first == last => {}
                None => write!(f, "-{last}")?,
            }
            comma = ",";
        }
        Ok(())
    }
}
