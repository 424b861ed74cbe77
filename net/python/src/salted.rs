//! Builds the calls of a salted key. `coronet.SaltedKey` documents them.

use std::num::NonZeroU8;
use std::sync::{Arc, OnceLock};

use coronet_net::client::{ClientError, RequestOptions, SaltedKey};
use pyo3::prelude::*;

use crate::arguments::{Data, Explained};
use crate::call::Call;
use crate::call::Effect::{self, Read, Write};
use crate::connection::Keyspace;
use crate::responses::ToPython;

struct LazyKey {
    keyspace: Arc<Keyspace>,
    key: Vec<u8>,
    salts: NonZeroU8,
    options: RequestOptions,
    salted: OnceLock<SaltedKey>,
}

#[pyclass(frozen, module = "coronet._native")]
pub struct SaltedRequests(Arc<LazyKey>);

impl SaltedRequests {
    pub fn new(
        keyspace: Arc<Keyspace>,
        key: Vec<u8>,
        salts: NonZeroU8,
        options: RequestOptions,
    ) -> Self {
        SaltedRequests(Arc::new(LazyKey { keyspace, key, salts, options, salted: OnceLock::new() }))
    }

    fn build<T: ToPython + Send + 'static, F: Future<Output = Result<T, ClientError>> + Send>(
        &self,
        effect: Effect,
        send: impl FnOnce(SaltedKey) -> F + Send + 'static,
    ) -> Call {
        let lazy = Arc::clone(&self.0);
        Call::new(effect, Explained::default(), async move {
            let client = lazy.keyspace.connect().await?;
            let salt = || client.salted(&lazy.key, lazy.salts).with_options(&lazy.options);
            send(lazy.salted.get_or_init(salt).clone()).await
        })
    }
}

#[pymethods]
impl SaltedRequests {
    fn put(&self, value: Data) -> Call {
        self.build(Write, async move |key| key.put(value.as_ref()).await)
    }

    fn get(&self) -> Call {
        self.build(Read, async |key| key.get().await)
    }

    fn siblings(&self) -> Call {
        self.build(Read, async |key| key.siblings().await)
    }

    fn start_update(&self) -> Call {
        self.build(Read, async |key| key.start_update().await)
    }

    fn delete(&self) -> Call {
        self.build(Write, async |key| key.delete().await)
    }
}
