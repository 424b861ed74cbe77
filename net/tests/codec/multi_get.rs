//! Results of a MULTI_GET.

use super::*;
use crate::fake::build_sibling;

#[test]
fn multi_get_results_round_trip() {
    let mut body = Vec::new();
    let mut writer = MultiGetWriter::new(&mut body);
    let mut found = writer.push_found(2);
    found.push(build_sibling(Hlc(1), b"v"));
    found.finish(|context| context.push(9));
    writer.push_not_found(0, |_| {});
    writer.push_error(1, ErrorCode::Corruption);
    assert!(writer.len() > 2);
    assert!(!writer.is_empty());
    writer.finish();
    let results: Vec<_> =
        MultiGetResults::decode(&body).unwrap().collect::<Result<_, _>>().unwrap();
    assert_eq!(results.iter().map(|entry| entry.index).collect::<Vec<_>>(), [2, 0, 1]);
    assert_eq!(results[0].result.unwrap().iter().next().unwrap().value, b"v");
    assert_eq!(results[0].result.unwrap().context(), [9]);
    assert!(results[1].result.unwrap().is_empty());
    assert_eq!(results[2].result, Err(ErrorCode::Corruption));
    for cut in 2..body.len() {
        let results = MultiGetResults::decode(&body[..cut]).unwrap();
        assert!(results.last().unwrap().is_err(), "{cut}");
    }
    body.push(0);
    let last = MultiGetResults::decode(&body).unwrap().last().unwrap();
    assert_eq!(last, Err(DecodeError::Trailing(1)));
}
