//! Listings: fetches pages ahead of the application and returns their keys one by one.

use std::collections::VecDeque;
use std::sync::Arc;

use coronet_model::PartitionId;
use tokio::task::JoinHandle;

use super::call::{ClientInner, Target, check_size};
use super::link::Reply;
use super::options::ListOptions;
use super::types::ListedKey;
use super::{Client, ClientError};
use crate::codec::{ListBody, ListPage, Request};
use crate::limits::{MAX_LIST_PAGE_ENTRIES, MAX_LIST_PAGES};

/// Position in a [`Listing`], to resume it later, like the paging state of other drivers.
///
/// Valid for the same prefix, keyspace and cluster, and across restarts of client and nodes. The
/// default is the start of a listing.
///
/// ```no_run
/// use coronet_net::client::ListOptions;
///
/// # async fn example(client: coronet_net::client::Client)
/// # -> Result<(), coronet_net::client::ClientError> {
/// let mut listing = client.list(b"docs/");
/// listing.next().await?;
/// if let Some(position) = listing.position() {
///     let rest = ListOptions::new().resume_from(position.clone());
///     client.list_with(b"docs/", rest).next().await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Position {
    partition: PartitionId,
    cursor: Vec<u8>,
}

impl Position {
    /// Encodes the position, for example to store it.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = self.partition.0.to_le_bytes().to_vec();
        bytes.extend_from_slice(&self.cursor);
        bytes
    }

    /// Decodes a position from [`to_bytes`](Position::to_bytes). `None` if it is too short; the
    /// node refuses other damage when the listing starts
    /// ([`ErrorCode::BadCursor`](crate::ErrorCode)).
    ///
    /// ```
    /// use coronet_net::client::Position;
    ///
    /// let start = Position::default();
    /// assert_eq!(Position::from_bytes(&start.to_bytes()), Some(start));
    /// assert_eq!(Position::from_bytes(&[1]), None);
    /// ```
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (partition, cursor) = bytes.split_first_chunk::<2>()?;
        let partition = PartitionId(u16::from_le_bytes(*partition));
        Some(Self { partition, cursor: cursor.to_vec() })
    }
}

/// Reply to one LIST request: one or more pages.
type Batch = Result<VecDeque<Page>, ClientError>;

/// Part of a listing. A page without keys need not be the last.
#[derive(Debug)]
pub struct Page {
    /// Sorted within each partition.
    pub keys: VecDeque<ListedKey>,
    /// Where the next page starts; `None` after the last one.
    pub next: Option<Position>,
}

impl Client {
    /// Fetches only the page at the [start](ListOptions::resume_from) of a listing.
    pub async fn list_page(
        &self,
        prefix: &[u8],
        options: ListOptions,
    ) -> Result<Page, ClientError> {
        let options = options.pages_per_request(1);
        let mut pages = fetch_pages(&self.inner, prefix, &options.start, &options).await?;
        pages.pop_back().ok_or_else(|| ClientError::Protocol("LIST reply has no page".to_owned()))
    }
}

/// Keys with a common prefix, from [`Client::list`](super::Client::list).
///
/// Every key that exists throughout the listing is returned exactly once, even if nodes fail. Keys
/// written or deleted during the listing may or may not be returned. Dropping the listing cancels
/// its requests.
#[derive(Debug)]
pub struct Listing {
    inner: Arc<ClientInner>,
    prefix: Arc<[u8]>,
    options: ListOptions,
    /// Rest of the current page.
    keys: VecDeque<ListedKey>,
    /// Pages that follow the current one.
    pages: VecDeque<Page>,
    /// Start of the current page; `None` at the end of the listing.
    position: Option<Position>,
    /// End of the current page.
    after: Option<Position>,
    /// Request for the pages after `pages`.
    fetching: Option<JoinHandle<Batch>>,
}

impl Listing {
    pub(super) fn new(inner: Arc<ClientInner>, prefix: &[u8], mut options: ListOptions) -> Self {
        let start = std::mem::take(&mut options.start);
        Self {
            inner,
            prefix: prefix.into(),
            options,
            keys: VecDeque::new(),
            pages: VecDeque::new(),
            position: Some(start.clone()),
            after: Some(start),
            fetching: None,
        }
    }

    /// Returns the next key, or `None` at the end. After an error, calling it again resumes where
    /// the listing stopped.
    pub async fn next(&mut self) -> Result<Option<ListedKey>, ClientError> {
        loop {
            if let Some(key) = self.keys.pop_front() {
                return Ok(Some(key));
            }
            self.position.clone_from(&self.after);
            if let Some(page) = self.pages.pop_front() {
                self.keys = page.keys;
                self.after = page.next;
                continue;
            }
            let Some(from) = self.after.clone() else { return Ok(None) };
            self.await_pages(from).await?;
        }
    }

    /// Where a later listing can [resume](ListOptions::resume_from): the start of the current page,
    /// whose keys are then returned again. `None` at the end.
    pub fn position(&self) -> Option<&Position> {
        self.position.as_ref()
    }

    /// Waits for the pages that start at `from`, then prefetches the next ones.
    async fn await_pages(&mut self, from: Position) -> Result<(), ClientError> {
        if self.fetching.is_none() {
            self.fetching = Some(self.spawn_request(from));
        }
        // Awaited in place, so that the request survives if the caller drops this future.
        let Some(task) = &mut self.fetching else { return Ok(()) };
        let joined = task.await;
        self.fetching = None;
        // The task is canceled only when its runtime shuts down.
        self.pages =
            joined.unwrap_or(Err(ClientError::ConnectionLost { possibly_applied: false }))?;
        let next = self.pages.back().and_then(|page| page.next.clone());
        self.fetching = next.map(|next| self.spawn_request(next));
        Ok(())
    }

    fn spawn_request(&self, from: Position) -> JoinHandle<Batch> {
        let inner = Arc::clone(&self.inner);
        let prefix = Arc::clone(&self.prefix);
        let options = self.options.clone();
        tokio::spawn(async move { fetch_pages(&inner, &prefix, &from, &options).await })
    }
}

async fn fetch_pages(
    inner: &ClientInner,
    prefix: &[u8],
    from: &Position,
    options: &ListOptions,
) -> Batch {
    check_size("prefix", prefix.len(), 0, inner.layout().limits().max_key)?;
    let request = Request::List(ListBody {
        page_limit: options.page_size.clamp(1, MAX_LIST_PAGE_ENTRIES),
        credit: options.pages_per_request.clamp(1, MAX_LIST_PAGES),
        prefix,
        cursor: &from.cursor,
    });
    let replies = inner.call(Target::Partition(from.partition), &request, &options.request).await?;
    let pages = replies.frames().map(decode_page).collect::<Batch>()?;
    if pages.back().is_some_and(|page| page.next.as_ref() == Some(from)) {
        return Err(ClientError::Protocol(format!(
            "LIST cursor does not advance in partition {}: report this bug",
            from.partition.0
        )));
    }
    Ok(pages)
}

impl Drop for Listing {
    fn drop(&mut self) {
        if let Some(task) = &self.fetching {
            task.abort();
        }
    }
}

fn decode_page(reply: &Reply) -> Result<Page, ClientError> {
    let page = ListPage::decode(&reply.body)?;
    let next = Position { partition: reply.header.partition, cursor: page.cursor().to_vec() };
    let keys = page.entries().map(ListedKey::from).collect();
    Ok(Page { keys, next: (!next.cursor.is_empty()).then_some(next) })
}
