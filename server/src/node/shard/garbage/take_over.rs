//! An incomplete replica merges the copy of a complete one, and drops its ghosts.

use std::rc::Rc;

use coronet_lsm::env::TaskClass;
use coronet_probe::{Bug, seeded};
use coronet_ring::collection::garbage::{
    find_possible_ghosts, forget_siblings, has_only_extra_ghosts,
};
use coronet_ring::coordinate::message::ReplicaError;
use coronet_ring::merge_all;

use crate::node::NodeEnv;
use crate::node::counters::count;
use crate::node::object_view::decode_object;
use crate::node::shard::anti_entropy::ObjectWrite;
use crate::node::shard::feed::{Logging, choose_logging};
use crate::node::shard::replica::WriteOptions;
use crate::node::shard::reply::to_replica_error;
use crate::node::shard::suspects::KeySuspects;
use crate::node::shard::{ShardInner, StoredEntry, to_partition};

pub(in crate::node::shard) fn start_take_over<E: NodeEnv>(
    shard: &Rc<ShardInner<E>>,
    options: WriteOptions<E>,
    engine_key: Vec<u8>,
    copy: Option<Vec<u8>>,
) {
    let env = &shard.env;
    let shard = Rc::clone(shard);
    env.spawn(TaskClass::Background, async move {
        let scope = shard.incomplete.find_suspects(to_partition(&engine_key));
        let loaded =
            KeySuspects::load(&shard.engine, scope, options.keyspace.id, &engine_key).await;
        shard.update_replica(engine_key, options, move |shard, options, key, stored| {
            let suspects = loaded.map_err(|error| to_replica_error(&error))?;
            take_over_copy(shard, options, StoredEntry { key, stored }, copy.as_deref(), &suspects)
        });
    });
}

fn take_over_copy<E: NodeEnv>(
    shard: &ShardInner<E>,
    options: &WriteOptions<E>,
    StoredEntry { key, stored }: StoredEntry<'_>,
    copy: Option<&[u8]>,
    suspects: &KeySuspects,
) -> Result<Vec<u8>, ReplicaError> {
    let own = decode_object(stored).map_err(|_| ReplicaError::Corrupt)?;
    let complete = decode_object(copy).map_err(|_| ReplicaError::Invalid)?;
    let mut ghosts = find_possible_ghosts(&own, &complete, shard.stable_point());
    let is_suspect = |dot| own.siblings().any(|it| it.dot == dot && suspects.contains(&it));
    ghosts.retain(|dot| is_suspect(*dot) && !seeded(Bug::GhostsKept));
    if !ghosts.is_empty() {
        count(&shard.counters.ghosts_dropped);
    } else if let Some(incoming) = copy.or(stored) {
        return shard.merge_object(options, key, stored, incoming);
    }
    let seen = complete.context();
    let is_replaced = has_only_extra_ghosts(&own, &complete, shard.stable_point())
        && own.siblings().all(|it| seen.contains(it.dot) || suspects.contains(&it));
    let left = if is_replaced { Ok(None) } else { forget_siblings(&own, &ghosts) };
    let merged = left.and_then(|left| merge_all(left.as_deref().into_iter().chain(copy)));
    let object = merged.map_err(|_| ReplicaError::Corrupt)?.unwrap_or_default();
    let logging = match copy {
        None => Logging::Skipped,
        Some(_) => choose_logging(shard, &options.keyspace, key, complete.latest_hlc()),
    };
    shard.put_object(options, ObjectWrite::new(key, &object, stored), logging)?;
    Ok(object)
}
