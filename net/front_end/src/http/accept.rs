//! Chooses between JSON and the raw value by the weights in `Accept` (RFC 9110, 12.5.1).

const RANGES: [&str; 4] = ["application/octet-stream", "application/json", "application/*", "*/*"];

/// The weight that a request gives each of [`RANGES`].
#[derive(Debug, Default)]
pub(super) struct AcceptedTypes([Option<f32>; RANGES.len()]);

impl AcceptedTypes {
    /// Several headers form one list. A range with an invalid weight is ignored.
    pub(super) fn record_header(&mut self, value: &str) {
        for element in split_unquoted(value, ',') {
            let mut parts = split_unquoted(element, ';');
            let range = parts.next().unwrap_or_default();
            if let Some(at) = RANGES.iter().position(|known| known.eq_ignore_ascii_case(range)) {
                self.0[at] = self.0[at].or(parse_weight(parts));
            }
        }
    }

    /// With equal weights, only a client that names the raw type gets it.
    pub(super) fn is_raw_preferred(&self) -> bool {
        let [raw, json, application, any] = self.0;
        let weigh = |named: Option<f32>| named.or(application).or(any).unwrap_or(0.0);
        weigh(raw) > weigh(json) || raw.is_some_and(|raw| raw > 0.0 && raw >= weigh(json))
    }
}

fn parse_weight<'a>(parameters: impl Iterator<Item = &'a str>) -> Option<f32> {
    let mut pairs = parameters.filter_map(|parameter| parameter.split_once('='));
    let weight = pairs.find(|(name, _)| name.trim_ascii().eq_ignore_ascii_case("q"));
    let Some((_, text)) = weight else { return Some(1.0) };
    text.trim_ascii().parse().ok().filter(|weight| (0.0..=1.0).contains(weight))
}

fn split_unquoted(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let parts = text.split(move |letter| {
        is_quoted ^= letter == '"' && !is_escaped;
        is_escaped = is_quoted && letter == '\\' && !is_escaped;
        letter == separator && !is_quoted
    });
    parts.map(str::trim_ascii)
}
