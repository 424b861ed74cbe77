//! Decodes `If-Match`, `If-None-Match` (RFC 9110, 13) and `Linearizable`.
//!
//! An entity tag is the causal context of the key in quotes. A condition that the node cannot test
//! is refused with 400, because 412 says that it is false: a client would retry without end.

use coronet_ring::causality::context::{MAX_CONTEXT_BYTES, count_entries};
use coronet_ring::consensus::Condition;

use super::refusal::Refusal;
use crate::text::{decode_opaque, encode_opaque};

/// Ends the tag of several siblings: when all but one expire, the context stays the same.
pub(super) const SIBLINGS_SUFFIX: &str = ".all";
/// Stands for tags that no key has. The node checks rights and keyspace, and then rejects it.
const INVALID_CONTEXT: [u8; 1] = [0];

/// The headers as they were sent, with repeated lines joined.
#[derive(Debug, Default)]
pub(super) struct ConditionHeaders([Option<String>; 3]);

impl ConditionHeaders {
    const NAMES: [&str; 3] = ["If-Match", "If-None-Match", "Linearizable"];

    /// Allocates only if the header is one of the three.
    pub(super) fn record_header(headers: &mut Option<Box<Self>>, name: &str, value: &[u8]) {
        let Some(at) = Self::NAMES.iter().position(|it| name.eq_ignore_ascii_case(it)) else {
            return;
        };
        let value = String::from_utf8_lossy(value.trim_ascii());
        match &mut headers.get_or_insert_default().0[at] {
            Some(list) => list.extend([",", &*value]),
            first => *first = Some(value.into_owned()),
        }
    }

    pub(super) fn has_if_match(&self) -> bool {
        let [if_match, ..] = &self.0;
        if_match.is_some()
    }

    pub(super) fn decode(&self) -> Result<Preconditions, Refusal> {
        let refuse =
            |at: usize, text: &str, allowed| Refusal::header(Self::NAMES[at], text, allowed);
        let [if_match, if_none_match] = [0, 1].map(|at| {
            let Some(text) = &self.0[at] else { return Ok(None) };
            let tags = TagList::parse(text).map(Some);
            tags.ok_or_else(|| refuse(at, text, "*, or an ETag with its quotes"))
        });
        let is_linearizable = match self.0[2].as_deref() {
            None | Some("false") => false,
            Some("true") => true,
            Some(text) => return Err(refuse(2, text, "true or false")),
        };
        Ok(Preconditions { if_match: if_match?, if_none_match: if_none_match?, is_linearizable })
    }
}

#[derive(Debug, Clone)]
struct EntityTag {
    is_weak: bool,
    text: String,
}

impl EntityTag {
    /// `None` if the tag cannot match strongly.
    fn decode_context(&self) -> Option<Vec<u8>> {
        let context = decode_opaque(self.text.strip_suffix(SIBLINGS_SUFFIX).unwrap_or(&self.text))?;
        let is_of_value = count_entries(&context) > 0 && context.len() <= MAX_CONTEXT_BYTES;
        (is_of_value && !self.is_weak).then_some(context)
    }
}

#[derive(Debug, Clone)]
enum TagList {
    Any,
    Tags(Vec<EntityTag>),
}

impl TagList {
    fn parse(mut rest: &str) -> Option<Self> {
        if rest.split(',').all(|item| item.trim() == "*") {
            return Some(TagList::Any);
        }
        let mut tags = Vec::new();
        loop {
            rest = rest.trim_start_matches([' ', '\t', ',']);
            if rest.is_empty() {
                return Some(TagList::Tags(tags));
            }
            let weak = rest.strip_prefix("W/");
            let (text, after) = weak.unwrap_or(rest).strip_prefix('"')?.split_once('"')?;
            tags.push(EntityTag { is_weak: weak.is_some(), text: text.to_owned() });
            rest = after;
        }
    }

    fn has_match(&self, is_match: impl Fn(&EntityTag) -> bool) -> bool {
        match self {
            TagList::Any => true,
            TagList::Tags(tags) => tags.iter().any(is_match),
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Preconditions {
    if_match: Option<TagList>,
    if_none_match: Option<TagList>,
    pub(super) is_linearizable: bool,
}

impl Preconditions {
    /// The status of a read that has found a single value with this context.
    pub(super) fn choose_status(&self, context: &[u8]) -> u16 {
        let current = encode_opaque(context).to_string();
        match (&self.if_match, &self.if_none_match) {
            (Some(tags), _) if !tags.has_match(|tag| !tag.is_weak && tag.text == current) => 412,
            (_, Some(tags)) if tags.has_match(|tag| tag.text == current) => 304,
            _ => 200,
        }
    }

    /// Listings and watches have no tag, so `If-None-Match` with tags always holds for them.
    pub(super) fn check_without_key(&self) -> Result<(), Refusal> {
        let is_any = matches!(self.if_none_match, Some(TagList::Any));
        if self.is_linearizable || self.if_match.is_some() || is_any {
            let text = "If-Match, If-None-Match and Linearizable apply to one key: omit them here";
            return Err(Refusal::new(400, text));
        }
        Ok(())
    }

    /// The condition of a write; `None` for a plain one. Replaces the client's `context` by that of
    /// the condition.
    pub(super) fn choose_condition(
        &self,
        context: &mut Vec<u8>,
    ) -> Result<Option<Condition<'static>>, Refusal> {
        let refuse = |what: &str, advice: &str| {
            Err(Refusal::new(400, format!("{what} is unsupported, nothing was written: {advice}")))
        };
        Ok(Some(match (&self.if_match, &self.if_none_match) {
            (None, None) if !self.is_linearizable => return Ok(None),
            (Some(_), Some(_)) => return refuse("header If-Match with If-None-Match", "send one"),
            (None, Some(TagList::Tags(_))) => {
                return refuse("header If-None-Match with a tag", "use *, or If-Match");
            }
            (None, Some(TagList::Any)) => {
                context.clear();
                Condition::Absent
            }
            (Some(TagList::Tags(tags)), None) => {
                let mut contexts = tags.iter().filter_map(EntityTag::decode_context);
                *context = contexts.next().unwrap_or_else(|| INVALID_CONTEXT.into());
                if contexts.any(|other| other != *context) {
                    return refuse("header If-Match with several tags", "send the latest");
                }
                Condition::Unchanged
            }
            // The write would also replace values that the context does not cover.
            _ if !context.is_empty() => {
                let what = "a context with If-Match: * or Linearizable";
                return refuse(what, "omit it, or send the ETag in If-Match");
            }
            (Some(TagList::Any), None) => Condition::Present,
            (None, None) => Condition::Always,
        }))
    }
}
