//! Describes requests and their outcomes in recorded events.

use coronet_net::Quorum;

use super::history::Outcome;

pub fn format_quorum(quorum: Quorum) -> String {
    match quorum {
        Quorum::DEFAULT => "default".to_owned(),
        Quorum::MAJORITY => "majority".to_owned(),
        Quorum::AVAILABLE => "available".to_owned(),
        Quorum::ALL => "all".to_owned(),
        Quorum(count) => count.to_string(),
    }
}

pub fn format_outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Unknown => "in doubt".to_owned(),
        Outcome::NotApplied => "not applied".to_owned(),
        Outcome::Acknowledged(ack) => {
            let whose = if ack.is_sloppy { " (including fallback replicas)" } else { "" };
            let how = if ack.is_durable { "durable" } else { "buffered" };
            format!("stored by {}{whose}, {how}", ack.acks)
        }
    }
}
