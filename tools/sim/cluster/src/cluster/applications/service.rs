//! Which requests of applications must succeed, and with how many nodes.

use std::time::Duration;

use coronet_net::{ErrorCode, Quorum, QuorumMode};

use super::command::{Action, Exchange, Failure, Protocol, Success};
use crate::cluster::history::History;
use crate::cluster::reply_checks::resolve_quorum;
use crate::cluster::requests::RESPONSE_TIMEOUT;

pub(super) fn find_violation(history: &History, exchange: &Exchange) -> Option<&'static str> {
    match &exchange.response {
        Ok(success) => check_success(history, exchange, success),
        Err(failure) => check_failure(history, exchange, failure),
    }
}

fn check_success(
    history: &History,
    exchange: &Exchange,
    success: &Success,
) -> Option<&'static str> {
    let command = &exchange.command;
    let replicas = history.min_replicas();
    if command.quorum != Quorum::AVAILABLE {
        let is_short = success.acks < resolve_quorum(command.quorum, replicas);
        return is_short.then_some("quorum: too few nodes responded");
    }
    let culprits = history.disturbances.find_culprits(exchange.start, exchange.end);
    let required = match culprits.is_some_and(|hosts| hosts.is_empty()) {
        true => resolve_quorum(Quorum::MAJORITY, replicas),
        false => u8::from(command.action != Action::Get),
    };
    (success.acks < required)
        .then_some("always writable: fewer nodes responded than were reachable")
}

fn check_failure(
    history: &History,
    exchange: &Exchange,
    failure: &Failure,
) -> Option<&'static str> {
    let Exchange { command, host, start, end, .. } = exchange;
    let disturbances = &history.disturbances;
    let is_library = command.protocol == Protocol::Library;
    let can_store =
        command.mode == QuorumMode::Sloppy || history.hosts <= usize::from(history.min_replicas());
    let has_fault = disturbances.find_culprits(*start, *end).is_none_or(|hosts| !hosts.is_empty());
    let is_healthy = !exchange.has_lost_connection && !has_fault;
    let is_ordered = command.protocol == Protocol::Resp && history.is_resp_ordered;
    let can_be_repetition = command.idempotency_key.is_some() || (is_library && !is_healthy);
    match failure.code {
        Some(ErrorCode::Changed) => return Some("lifetime: refused because the key is busy"),
        Some(ErrorCode::NotEnoughReplicas)
            if command.quorum == Quorum::AVAILABLE
                && command.action != Action::Get
                && can_store
                && history.topology_changes == 0
                && host.is_some_and(|host| disturbances.is_host_healthy(host, *start, *end)) =>
        {
            return Some("always writable: refused by a node that could store the write");
        }
        Some(ErrorCode::Busy) if disturbances.can_be_busy(*start) => return None,
        Some(ErrorCode::TooOld) if can_be_repetition => return None,
        // The replica that was to decide the write has fallen silent. A mutation has no other that
        // knows its receipt, and a busy key forgets the token of a conditional write.
        Some(ErrorCode::InDoubt | ErrorCode::TooOld)
            if has_fault && command.action == Action::Increment =>
        {
            return None;
        }
        Some(ErrorCode::TooOld) if has_fault && is_ordered => return None,
        // For a SET, that refusal has this code. One that has waited for a quorum takes longer.
        Some(ErrorCode::InDoubt)
            if has_fault
                && is_ordered
                && matches!(command.action, Action::Set(..))
                && end.since(*start) < Duration::from_secs(5) =>
        {
            return None;
        }
        // Only a replica with the value can change its expiry.
        Some(ErrorCode::NotEnoughReplicas)
            if command.action.is_lifetime_change()
                && !is_ordered
                && !history.corrupt_disks.is_empty() =>
        {
            return None;
        }
        // The connection broke.
        None if !is_library && end.since(*start) < RESPONSE_TIMEOUT => return None,
        _ => {}
    }
    let replicas = history.min_replicas();
    let needed = resolve_quorum(command.quorum, replicas).max(replicas / 2 + 1);
    let culprits = disturbances.find_culprits(*start, *end)?;
    if culprits.len() > usize::from(replicas - needed)
        || host.is_some_and(|host| culprits.contains(&host))
    {
        return None;
    }
    Some(match is_library {
        true => "routing: the library failed although it could reach a quorum",
        false => "availability: a front end failed although it could reach a quorum",
    })
}
