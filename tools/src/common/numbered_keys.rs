//! Finds the values of an application among the keys that a generator of load would write.

use coronet_net::client::{Client, ClientError, ListOptions, Sibling};

/// A generator may have left billions of keys, so only a sample is read.
const MAX_READ_KEYS: usize = 64;
const MAX_LISTED_KEYS: usize = 10_000;

/// Keys that consist of a prefix and a decimal number.
pub(crate) struct NumberedKeys<'a> {
    pub prefix: &'a str,
    /// `None` for any number of digits.
    pub digits: Option<usize>,
}

impl NumberedKeys<'_> {
    pub fn parse_number(&self, key: &[u8]) -> Option<u64> {
        let digits = key.strip_prefix(self.prefix.as_bytes())?;
        let has_form = digits.iter().all(u8::is_ascii_digit)
            && self.digits.is_none_or(|count| count == digits.len());
        str::from_utf8(digits).ok().filter(|_| has_form)?.parse().ok()
    }

    /// A key with a value that the generator has not written. `is_own` gets the number of the key.
    pub async fn find_foreign_key(
        &self,
        client: &Client,
        is_own: impl Fn(u64, &Sibling) -> bool,
    ) -> Result<Option<Vec<u8>>, ClientError> {
        // A generator needs no right to list.
        let keys = self.list_sample(client).await.unwrap_or_else(|_| self.build_first_keys());
        for key in keys {
            let siblings = client.get(&key).await?.siblings;
            let mut values = siblings.iter().filter(|sibling| !sibling.tombstone);
            if self.parse_number(&key).is_some_and(|number| values.any(|it| !is_own(number, it))) {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    async fn list_sample(&self, client: &Client) -> Result<Vec<Vec<u8>>, ClientError> {
        let pages = ListOptions::new().page_size(MAX_READ_KEYS as u32).pages_per_request(1);
        let mut listing = client.list_with(self.prefix.as_bytes(), pages);
        let mut keys = Vec::new();
        for _ in 0..MAX_LISTED_KEYS {
            let Some(listed) = listing.next().await? else { break };
            if self.parse_number(&listed.key).is_some() {
                keys.push(listed.key);
            }
            if keys.len() == MAX_READ_KEYS {
                break;
            }
        }
        Ok(keys)
    }

    fn build_first_keys(&self) -> Vec<Vec<u8>> {
        let width = self.digits.unwrap_or(0);
        let build = |number| format!("{}{number:0width$}", self.prefix).into_bytes();
        (0..MAX_READ_KEYS).map(build).collect()
    }
}
