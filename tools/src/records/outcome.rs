//! What becomes of a record.

use coronet_net::ErrorCode;
use coronet_net::client::ClientError;

use crate::common::exit::CliError;

pub enum Outcome {
    Imported,
    Kept,
    Expired,
    /// A comparison has found this.
    Different(&'static str),
}

pub enum StoreError {
    /// Concerns only this record.
    Rejected(String),
    /// A guarded import has found another value.
    Occupied,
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
