//! An excerpt yields the same members as its object.

use super::*;
use crate::data_types::path::read_step;

fn retain_names(mut value: TypedValue, names: &[&[u8]]) -> Option<TypedValue> {
    match &mut value {
        TypedValue::Set(members) => {
            members.retain(|member| names.contains(&&member[..]));
            members.first()?;
        }
        TypedValue::Map(fields) => {
            fields.retain(|name, _| names.contains(&&name[..]));
            fields.first_key_value()?;
        }
        TypedValue::Counter(_) | TypedValue::Register(_) => {}
    }
    Some(value)
}

/// Runs at each read of all histories, for every third name that a sibling has.
pub(super) fn check_excerpts(object: &ObjectRef<'_>, now: u64) {
    let typed = object.siblings().filter(|sibling| sibling.typed);
    let keys = typed.flat_map(|it| codec::decode_state(it.value).unwrap().entries.into_keys());
    check_outline(object, now);
    let names: BTreeSet<_> = keys.map(|key| read_step(key.path, 0).unwrap().name).collect();
    let names: Vec<_> = names.into_iter().rev().step_by(3).chain([&b"absent"[..]; 2]).collect();
    for data_type in [DataType::Set, DataType::Map] {
        let selection = Selection::encode(data_type, &names);
        let selection = Selection::decode(&selection).unwrap();
        if let Some(excerpt) = ExcerptCutter::new(0).cut(0, object.as_bytes(), &selection) {
            let whole = read_value(object, now).unwrap();
            assert!(whole.iter().all(|value| value.data_type() == data_type));
            let expected = whole.and_then(|value| retain_names(value, &names));
            assert_eq!(read_value(&ObjectRef::decode(&excerpt).unwrap(), now), Ok(expected));
        }
    }
}

fn check_outline(object: &ObjectRef<'_>, now: u64) {
    let (selection, whole) =
        (Selection::Outline(Outline::NO_BYTES), encode_value(object, now).unwrap());
    assert_eq!(read_value(object, now).unwrap().map(|value| value.encode()), whole);
    let part = read_part(object, now, &selection).unwrap();
    assert_eq!(part.map(|it| it.data_type() as u8), whole.as_ref().map(|encoded| encoded[0]));
    if let Some(excerpt) = ExcerptCutter::new(0).cut(0, object.as_bytes(), &selection) {
        let only = ObjectRef::decode(&excerpt).unwrap().find_only_sibling().unwrap();
        let outline = Outline::decode(only.value).filter(|it| it.data_type.is_some());
        let expected = whole.as_deref().and_then(|it| Outline::of_typed(it, Outline::NO_BYTES));
        assert_eq!(outline.filter(|_| !only.expiry.has_passed(now)), expected);
    }
}

#[test]
fn outline_has_the_length_and_the_range_of_plain_bytes() {
    let [mut replica] = create_replicas();
    replica.apply_change(Change { value: Some(b"0123456789"), ..Change::default() }).unwrap();
    for (first, last, bytes) in
        [(2, 4, "234"), (-3, -1, "789"), (8, 99, "89"), (-1, -5, ""), (1, 0, "")]
    {
        let selection = Selection::encode_outline(first..=last);
        let selection = Selection::decode(&selection).unwrap();
        let excerpt =
            ExcerptCutter::new(0).cut(0, replica.object().as_bytes(), &selection).unwrap();
        let only = ObjectRef::decode(&excerpt).unwrap().find_only_sibling().unwrap();
        let expected = Outline { data_type: None, size: 10, bytes: bytes.as_bytes().into() };
        assert_eq!(Outline::decode(only.value), Some(expected));
    }
}

#[test]
fn samples_have_different_members_and_favor_none() {
    let [mut replica] = create_replicas();
    replica.mutate(Mutation::add_members((0..50_u8).map(|n| [n]))).unwrap();
    let draw =
        |count, seed| match read_part(&replica.object(), 0, &Selection::Sample { count, seed }) {
            Ok(Some(TypedValue::Set(members))) => members,
            other => panic!("{other:?}"),
        };
    let mut draws = [0; 50];
    for seed in 0..1000 {
        let members = draw(5, seed);
        assert_eq!(members.len(), 5);
        members.iter().for_each(|member| draws[usize::from(member[0])] += 1);
    }
    assert!(draws.iter().all(|count| (60..140).contains(count)), "{draws:?}");
    assert_eq!(draw(13, 0).len(), 50);
}

fn cut_member(
    cutter: &mut ExcerptCutter,
    key: u64,
    replica: &Replica,
    name: &str,
) -> Option<TypedValue> {
    let selection = Selection::encode(DataType::Set, [name]);
    let excerpt = cutter.cut(key, replica.object().as_bytes(), &Selection::decode(&selection)?)?;
    read_value(&ObjectRef::decode(&excerpt).ok()?, 0).ok()?
}

#[test]
fn each_member_of_concurrent_states_is_found_with_bounded_indexes() {
    let [mut a, mut b] = create_peers();
    let list_names = |step| (0..200).step_by(step).map(|number| number.to_string());
    a.mutate(Mutation::add_members(list_names(2))).unwrap();
    b.merge_copy(&a);
    b.mutate(Mutation::remove_members(list_names(4))).unwrap();
    a.mutate(Mutation::add_members(list_names(3))).unwrap();
    a.merge_copy(&b);
    let mut cutter = ExcerptCutter::new(2000);
    for (number, name) in (0..).zip(list_names(1)) {
        let expected = build_set(&[&name]).filter(|_| number % 4 == 2 || number % 3 == 0);
        assert_eq!(cut_member(&mut cutter, number / 2, &a, &name), expected);
    }
    assert!((2..20).contains(&cutter.count_indexes()));
}

#[test]
fn field_with_many_entries_is_cut_whole() {
    let [mut replica] = create_replicas();
    for field in ["a", "b", "c", "d", "e"] {
        replica.mutate(Mutation::add_members((0..50_u8).map(|n| [n])).at([field])).unwrap();
        check_excerpts(&replica.object(), 0);
    }
}

#[cfg(debug_assertions)]
#[test]
fn mutation_outdates_the_index() {
    for bug in [None, Some(coronet_probe::Bug::EntryIndexOutdated)] {
        let _watch = coronet_probe::Watch::start(bug);
        let [mut replica] = create_replicas();
        let mut cutter = ExcerptCutter::new(2000);
        let finds_all = ["a", "b"].into_iter().all(|name| {
            replica.mutate(Mutation::add_members([name])).unwrap();
            cut_member(&mut cutter, 0, &replica, name) == build_set(&[name])
        });
        assert_eq!(finds_all, bug.is_none());
    }
}

#[test]
fn selection_is_whole_names_of_one_collection() {
    let [set, map] = [DataType::Set, DataType::Map].map(|it| Selection::encode(it, ["a"]));
    assert_eq!(set, b"\x02\x01\0\0\0a");
    for malformed in [
        &[][..],
        &set[..5],
        &[3],
        &[5, 0],
        &Selection::encode_sample(0, 0),
        &[&set[..], &map].concat(),
    ] {
        assert_eq!(Selection::decode(malformed), None);
    }
}

#[test]
fn head_of_concurrent_states_is_all_but_the_states() {
    let [mut a, mut b] = create_peers();
    a.mutate(Mutation::add_members(["a"])).unwrap();
    b.mutate(Mutation::add_members(["b"])).unwrap();
    a.merge_copy(&b);
    let object = a.object();
    let ignored = (0..object.as_bytes().len()).filter(|at| {
        let mut changed = object.as_bytes().to_vec();
        changed[*at] ^= 1;
        crate::causality::object::hash_head(Some(&changed)) == object.hash_head()
    });
    let states = object.siblings().flat_map(|sibling| sibling.value);
    assert!(ignored.map(|at| &object.as_bytes()[at]).eq(states));
}
