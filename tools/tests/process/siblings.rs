//! Nobody gets one of several values without having asked for that.

use std::fs;

use coronet_net::Mutation;
use coronet_net::client::blocking::Client;
use coronet_net::client::{ClientError, RequestOptions};

use crate::{expect_failure, run_line, start_node, try_line};

/// Each write has the context of the same read; `None` deletes.
fn write_concurrently(client: &Client, key: &[u8], values: &[Option<&str>]) {
    let seen = RequestOptions::new().context(client.put(key, b"milk").unwrap().context);
    for value in values {
        match value {
            Some(value) => client.put_with(key, value.as_bytes(), &seen).unwrap(),
            None => client.delete_with(key, &seen).unwrap(),
        };
    }
}

#[test]
fn library_refuses_to_choose_among_values_that_differ() {
    let (_scratch, server) = start_node();
    let client = Client::connect(&server.addr).unwrap();
    write_concurrently(&client, b"cart", &[Some("eggs"), Some("tea")]);
    let found = client.get(b"cart").unwrap();
    assert!(matches!(found.value(), Err(ClientError::Siblings { count: 2 })));
    assert_eq!(found.newest_value(), Some(&b"tea"[..]));
    assert!(found.into_value().is_err());

    for values in [[Some("tea"), Some("tea")], [Some("tea"), None]] {
        write_concurrently(&client, b"cart", &values);
        assert_eq!(client.get(b"cart").unwrap().into_value().unwrap(), Some(b"tea".to_vec()));
    }

    let absent = RequestOptions::new().context(client.get(b"count").unwrap().context);
    client.mutate(b"count", &Mutation::increment(1)).unwrap();
    client.put_with(b"count", b"plain", &absent).unwrap();
    assert!(client.get(b"count").unwrap().typed_value().is_err());
}

#[test]
fn command_prints_no_single_value_of_a_key_that_has_two() {
    let (scratch, server) = start_node();
    let addr = &server.addr;
    write_concurrently(&Client::connect(addr).unwrap(), b"cart", &[Some("eggs"), Some("tea")]);
    for (line, code) in [("get cart", 4), ("put cart jam --if-absent", 9)] {
        let output = try_line(addr, line);
        assert!(output.status.code() == Some(code) && output.stdout.is_empty(), "{output:?}");
    }
    assert_eq!(run_line(addr, "get cart --lww"), "tea");
    assert!(run_line(addr, "get cart --json").contains("eggs"));

    let tree = scratch.path().join("tree");
    fs::create_dir(&tree).unwrap();
    fs::write(tree.join("cart"), "tea").unwrap();
    expect_failure(addr, &format!("verify {}", tree.display()), 4, "2 concurrent values");
}
