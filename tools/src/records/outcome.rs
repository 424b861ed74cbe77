//! What becomes of a record.

use coronet_net::ErrorCode;
use coronet_net::client::ClientError;

use crate::common::exit::CliError;

pub enum Outcome {
    Imported,
    /// Imported, where a guarded import has found the same record.
    Rewritten,
    Kept,
    Expired,
    /// A comparison has found this.
    Different(&'static str),
}

pub enum StoreError {
    /// Concerns only this record.
    Rejected(String),
    /// A guarded import would change a key that has a value, in this way.
    Occupied(&'static str),
    Failed(CliError),
}

impl From<ClientError> for StoreError {
    fn from(error: ClientError) -> Self {
        let of_record = [ErrorCode::ValueTooLarge, ErrorCode::WrongType, ErrorCode::Changed];
        if error.code().is_some_and(|code| of_record.contains(&code)) && !error.possibly_applied() {
            return StoreError::Rejected(error.to_string());
        }
        StoreError::Failed(error.into())
    }
}
