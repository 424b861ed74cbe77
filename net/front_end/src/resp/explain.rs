//! `CORONET.EXPLAIN command…` runs a command and returns its explanation beside its reply.

use coronet_wire::report::Explanation;

use super::arguments::Arguments;
use super::reply::Encoder;

/// Once a command's explanation has this length, its remaining requests are omitted.
const MAX_EXPLANATION_BYTES: usize = 16 << 10;

/// The command to run, and whether it is to be explained.
pub(super) fn strip_prefix(args: Arguments<'_>) -> (Arguments<'_>, bool) {
    match args.len() > 1 && args.is_command("CORONET.EXPLAIN") {
        true => (Arguments { ranges: &args.ranges[1..], ..args }, true),
        false => (args, false),
    }
}

/// The explanations of the requests of one command, as text.
#[derive(Debug, Default)]
pub(super) struct Explanations(String);

impl Explanations {
    pub(super) fn add(&mut self, body: &[u8]) {
        if self.0.len() < MAX_EXPLANATION_BYTES
            && let Some(explanation) = Explanation::decode(body)
        {
            self.0.push_str(&format!("{explanation}\n"));
        }
    }

    /// Starts a pair with the lines of the text; the caller appends the reply of the command.
    pub(super) fn start_reply(&self, encoder: &mut Encoder<'_>) {
        encoder.write_array(2);
        encoder.write_array(self.0.lines().count());
        self.0.lines().for_each(|line| encoder.write_bulk(line.as_bytes()));
    }
}
