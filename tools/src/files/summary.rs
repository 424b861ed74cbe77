//! The result of a transfer, printed as text or JSON.

use coronet_text::{format_bytes, format_count, has_controls};
use serde::Serialize;

use super::journal;
use super::progress::Progress;
use super::walk::SkipReason;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct SkipCounts {
    /// Symbolic links; they are not followed.
    pub links: u64,
    /// Sockets, pipes, devices.
    pub special: u64,
    /// Files and directories that could not be read.
    pub unreadable: u64,
    /// Files above the maximum size of a value.
    pub too_large: u64,
}

impl SkipCounts {
    /// Counts and reports a skipped entry. Links are only counted: a tree may contain thousands.
    pub fn count_entry(&mut self, reason: &SkipReason, progress: &Progress) {
        match reason {
            SkipReason::Link => self.links += 1,
            SkipReason::Special(path) => {
                self.special += 1;
                progress.print_note(&format!("skipped {}: not a regular file", path.display()));
            }
            SkipReason::Unreadable(path, cause) => {
                self.unreadable += 1;
                progress.print_note(&format!(
                    "skipped {}: {cause}; make it readable and repeat",
                    path.display()
                ));
            }
            SkipReason::TooLarge(path, bytes) => {
                self.too_large += 1;
                let path = path.display();
                progress.print_note(&format!(
                    "skipped {path}: its {} exceed the limit of a value; split the file",
                    format_bytes(*bytes)
                ));
            }
        }
    }
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct Summary {
    /// Files stored, or found equal.
    pub files: u64,
    pub bytes: u64,
    pub skipped: SkipCounts,
    /// Keys without a value; only `verify` sets this and `different`.
    pub missing: u64,
    pub different: u64,
    pub seconds: f64,
}

impl Summary {
    /// Whether every regular file was stored, or found equal.
    pub fn is_clean(&self) -> bool {
        self.missing + self.different + self.skipped.unreadable + self.skipped.too_large == 0
    }

    /// Formats the summary; it starts with `verb`, for example "stored".
    pub fn format_text(&self, verb: &str) -> String {
        let rate = self.bytes as f64 / self.seconds.max(1e-3) / f64::from(1 << 20);
        let mut text = format!(
            "{verb} {}, {} in {:.1} s ({rate:.1} MiB/s)",
            format_count(self.files, "file"),
            format_bytes(self.bytes),
            self.seconds
        );
        let skipped = &self.skipped;
        let parts = [
            (skipped.links, format_count(skipped.links, "link")),
            (skipped.special, format_count(skipped.special, "special file")),
            (skipped.unreadable, format!("{} unreadable", skipped.unreadable)),
            (skipped.too_large, format!("{} too large", skipped.too_large)),
        ];
        let skipped: Vec<String> =
            parts.into_iter().filter(|(count, _)| *count > 0).map(|(_, text)| text).collect();
        if !skipped.is_empty() {
            text.push_str(&format!("; skipped: {}", skipped.join(", ")));
        }
        if self.missing + self.different > 0 {
            text.push_str(&format!("; {} missing, {} different", self.missing, self.different));
        }
        text
    }
}

/// Shows printable UTF-8 as it is, other keys percent-encoded.
pub fn format_key(key: &[u8]) -> String {
    match std::str::from_utf8(key) {
        Ok(text) if !has_controls(key) => text.to_owned(),
        _ => String::from_utf8_lossy(&journal::encode(key)).into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_omits_zero_counts() {
        let mut summary = Summary { files: 2, bytes: 1 << 20, seconds: 0.5, ..Summary::default() };
        let text = summary.format_text("stored");
        assert_eq!(text, "stored 2 files, 1 MiB in 0.5 s (2.0 MiB/s)");
        summary.skipped.links = 3;
        summary.missing = 1;
        let text = summary.format_text("compared");
        assert!(text.ends_with("; skipped: 3 links; 1 missing, 0 different"), "{text}");
        assert!(!summary.is_clean());
    }

    #[test]
    fn unprintable_keys_are_percent_encoded() {
        assert_eq!(format_key("docs/ä b".as_bytes()), "docs/ä b");
        assert_eq!(format_key(b"a\nb"), "a%0ab");
        assert_eq!(format_key(b"\xff"), "%ff");
    }
}
