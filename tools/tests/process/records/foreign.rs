//! The files of Redis, Cassandra and DynamoDB, in the notations of the programs that write them.

use super::{assert_contains, export_sorted, import};
use crate::{run_line, start_node};

/// Imports the file into a new keyspace, which must then have exactly these records.
#[track_caller]
fn assert_imports(addr: &str, flags: &str, file: &str, code: i32, records: &str) -> String {
    let name = format!("k{}", run_line(addr, "keyspace ls").lines().count());
    run_line(addr, &format!("keyspace create {name}"));
    let text = import(addr, &format!("--keyspace {name} {flags}"), file, code);
    let compared = import(addr, &format!("--keyspace {name} --compare"), records, 0);
    let keys = run_line(addr, &format!("ls --escaped --keyspace {name}")).lines().count();
    assert_contains(&compared, &format!("matched {keys} key"));
    text
}

const KEYS_OF_REDIS: &str = r#"{"key":"login","value":"token","@":#}
    {"key":"shelf","type":"map","value":{"item":"tea","stock":"3"}}
    {"key":"colors","type":"set","value":["blue","red"]}"#;

#[test]
fn dumps_of_redis_need_no_option_and_keep_types_and_lifetimes() {
    let (_scratch, node) = start_node();
    let redis_dump = r#"{"db":0,"key":"login","ttl":900,"type":"string","value":"token","size":5}
{"db":0,"key":"shelf","ttl":-1,"type":"hash","value":{"item":"tea","stock":"3"},"size":13}
{"db":0,"key":"gone","ttl":-2,"type":"none","value":"","size":0}
{"db":0,"key":"colors","ttl":-1,"type":"set","value":["red","blue"],"size":7}"#;
    let relative = KEYS_OF_REDIS.replace('@', "ttl").replace('#', "900");
    assert_imports(&node.addr, "", redis_dump, 0, &relative);

    let riot = r#"[
 {"key":"login","event":"scan","timestamp":1700000000000,"type":"string","ttl":4102444800000,"value":"token"},
 {"key":"shelf","event":"scan","timestamp":1700000000000,"type":"hash","ttl":-1,"value":{"item":"tea","stock":"3"}},
 {"key":"colors","event":"scan","timestamp":1700000000000,"type":"set","ttl":-1,"value":["red","blue"]}
]"#;
    let older_riot = r#"[{"key":"login","ttl":4102444800000,"value":"token","type":"STRING"},
 {"key":"shelf","ttl":-1,"value":{"item":"tea","stock":"3"},"type":"HASH"},
 {"key":"colors","ttl":-1,"value":["red","blue"],"type":"SET"}]"#;
    let rdb = r#"[
{"db":0,"key":"login","expiration":"2100-01-01T08:00:00.18+08:00","size":8,"type":"string","encoding":"string","value":"token"},
{"db":0,"key":"shelf","size":9,"type":"hash","encoding":"listpack","hash":{"item":"tea","stock":"3"}},
{"db":0,"key":"colors","size":9,"type":"set","encoding":"set","members":["red","blue"]}
]"#;
    let dump_load = r#"{
  "login": {"type": "string", "value": "token", "ttl": 9.5, "expireat": 4102444800.25},
  "shelf": {"type": "hash", "value": {"item": "tea", "stock": "3"}, "ttl": -0.001, "expireat": 1700000000.5},
  "colors": {"type": "set", "value": ["red", "blue"]}
}"#;
    let absolute =
        KEYS_OF_REDIS.replace('@', "expires_at").replace('#', "\"2100-01-01T00:00:00Z\"");
    for file in [riot, older_riot, rdb, dump_load, &dump_load.replace('\n', "")] {
        assert_imports(&node.addr, "", file, 0, &absolute);
    }
}

#[test]
fn databases_of_a_dump_are_not_merged() {
    let (_scratch, node) = start_node();
    let dump = r#"{"db":0,"key":"a","ttl":-1,"type":"string","value":"0","size":1}
{"db":2,"key":"b","ttl":1576800000,"type":"string","value":"2","size":1}"#;
    assert_contains(&assert_imports(&node.addr, "", dump, 8, "key,value\na,0"), "--db 2");
    assert_imports(&node.addr, "--db 2", dump, 0, "key,value,ttl\nb,2,1576800000s");
    assert_contains(&import(&node.addr, "--db 1", dump, 8), "no records");
    assert_contains(&import(&node.addr, "--db 1", "key,value\na,1", 2), "does not apply");
}

#[test]
fn tables_of_cassandra_keep_text_blobs_collections_and_lifetimes() {
    let (_scratch, node) = start_node();
    let addr = &node.addr;
    let notes = r#"{"key":"1","value":"say \"hi\""}
        {"key":"2","value":"a,b\nC:\\new\u00a0"}"#;
    let copy = "1,say \\\"hi\\\"\r\n2,\"a,b\\\\nC:\\\\\\\\new\\\\xa0\"\r\n";
    let copy_of_older_python = "1,say \\\"hi\\\"\r\n2,\"a,b\\nC:\\\\new\\xa0\"\r\n";
    let dsbulk = "id,body\n1,\"say \\\"hi\\\"\"\nid,body\n2,\"a,b\nC:\\\\new\u{a0}\"\n";
    let select_json = r#"WARNING: cqlsh was built against 5.0.0, but this server is 5.0.9.  All features may not work!
Consistency level set to ALL.
Page size: 7

 [json]
------------------------------------------------
           {"id": 1, "body": "say \\"hi\\""}
 {"id": 2, "body": "a,b\\nC:\\\\new\xa0"}

(2 rows)
"#;
    let blobs = r#"{"key":"/w==","key_encoding":"base64","value":"yv4=","encoding":"base64"}"#;
    let rows = r#"{"key":"ann:7","value":{"owner":"ann","id":7,"tags":["a"],"n":null},"ttl":900}"#;
    for (flags, file, records) in [
        ("--from cqlsh-py3.10", copy, notes),
        ("--from cqlsh-py3.10", &format!("id,body\r\n{copy}"), notes),
        ("--from cqlsh", copy_of_older_python, notes),
        ("--from dsbulk", dsbulk, notes),
        ("", select_json, notes),
        ("--from 'cqlsh(id key hex, data hex)'", "0xff,0xcafe\r\n", blobs),
        ("--from 'dsbulk(id base64, data base64)'", "id,data\n/w==,yv4=\n", blobs),
        ("--from cqlsh", "1,text\r\n2,0xff\r\n", "key,value\n1,text\n2,0xff"),
        ("--from 'cqlsh(id, body text)'", "1,{'a'}\r\n", "key,value\n1,{'a'}"),
        // The first cell with a backslash shows which Python has written the second.
        ("--from cqlsh", "1,\\\\t\r\n2,\",\\\\t\"\r\n", "key,value\n1,\"\t\"\n2,\",\t\""),
        ("--from cqlsh", "1,\"\\\\t\"\r\n2,\",\\\\t\"\r\n", "key,value\n1,\\t\n2,\",\\t\""),
        ("--from cqlsh", r#"1,"a,\\\"b""#, r#"{"key":"1","value":"a,\\\"b"}"#),
        ("--from 'dsbulk(b value, id key)'", "a,id,b\nx,1,y\n", "key,value\n1,y"),
        (
            "--from cqlsh",
            "1,\"{'a, b', 'it''s'}\"\r\n2,{'n': 5}\r\n3,\"['a', 'a']\"\r\n4,{a b}\r\n",
            r#"{"key":"1","type":"set","value":["a, b","it's"]}
               {"key":"2","type":"map","value":{"n":"5"}}
               {"key":"3","value":["a","a"]}
               {"key":"4","value":"{a b}"}"#,
        ),
        (
            "--from dsbulk",
            "id,body,writetime(body),ttl(body)\n1,a\\b,2020-01-01T00:00:00Z,900\n2,\"\",,\n",
            "key,value,ttl\n1,a\\b,900\n2,,\n",
        ),
        (
            "--from 'dsbulk(owner key, id key)'",
            r#"{"owner":"ann","id":7,"tags":["a"],"ttl(tags)":900,"n":null,"ttl(n)":null}"#,
            rows,
        ),
    ] {
        assert_imports(addr, flags, file, 0, records);
    }
    let cut = select_json.replace("(2 rows)", "");
    assert_contains(&assert_imports(addr, "", &cut, 8, notes), "check that the file is complete");
}

#[test]
fn copy_of_cqlsh_has_the_same_text_under_each_python() {
    let (_scratch, node) = start_node();
    // As cqlsh has exported them from Cassandra 5.0.9 under Python 3.11 and 3.9.
    let rows = [
        ("ends\\", r"ends\\\\", r#""ends\\""#),
        ("two\nlines, ok", r#""two\\nlines, ok""#, r#""two\nlines, ok""#),
        ("\\\"", r#"\\\\\""#, r#""\\\"""#),
        (
            r#"{"a":"x\ny","q":"\"z\""}"#,
            r#""{\"a\":\"x\\\\ny\",\"q\":\"\\\\\"z\\\\\"\"}""#,
            r#""{\"a\":\"x\\ny\",\"q\":\"\\\"z\\\"\"}""#,
        ),
        ("nul\0\x7f\u{a0}", r"nul\\x00\\x7f\\xa0", r#""nul\x00\x7f\xa0""#),
        ("say \"hi\"", r#"say \"hi\""#, r#"say \"hi\""#),
        ("a,\\n", r#""a,\\\\n""#, r#""a,\\n""#),
        ("cr\r\nlf", r"cr\\r\\nlf", r#""cr\r\nlf""#),
        (" padded ", " padded ", " padded "),
        ("null", "null", "null"),
        ("[1, 2]", r#""[1, 2]""#, r#""[1, 2]""#),
        ("0xcafe", "0xcafe", "0xcafe"),
    ];
    let [mut records, mut newer, mut older] = [const { String::new() }; 3];
    for (id, (text, new, old)) in rows.into_iter().enumerate() {
        records += &format!("{}\n", serde_json::json!({"key": format!("ann:{id}"), "value": text}));
        newer += &format!("ann,{id},{new}\r\n");
        older += &format!("ann,{id},{old}\r\n");
    }
    for file in [&newer, &older, &format!("owner,id,body\r\n{newer}")] {
        assert_imports(&node.addr, "--from 'cqlsh(owner key, id key, body)'", file, 0, &records);
    }
}

#[test]
fn items_of_dynamodb_lose_their_wrappers_and_keep_their_ttl() {
    let (_scratch, node) = start_node();
    let addr = &node.addr;
    let item = r#"{"n":{"N":"12345678901234567890.50"},"pk":{"S":"ann"},"sk":{"N":"7"},"b":{"B":"/w=="},"m":{"M":{"l":{"L":[{"BOOL":true},{"NULL":true}]}}},"s":{"SS":["x"]},"ttl":{"N":"4102444800"}}"#;
    let document = r#"{"key":"ann:7","expires_at":"2100-01-01T00:00:00Z","value":{"n":12345678901234567890.50,"pk":"ann","sk":7,"b":"/w==","m":{"l":[true,null]},"s":["x"],"ttl":4102444800}}"#;
    let export = format!("{{\"Item\":{item}}}\n");
    let scan = format!("{{\n  \"Items\": [\n    {item}\n  ],\n  \"Count\": 1\n}}\n");
    let flags = "--from 'dynamodb(pk key, sk key, ttl expiry)'";
    for file in [&export, &scan, &scan.replace(['\n', ' '], ""), item] {
        assert_contains(&import(addr, "", file, 8), "--from 'dynamodb(pk key, sk key)'");
        assert_imports(addr, flags, file, 0, document);
    }
    let page = scan.replace("\"Count\": 1", "\"NextToken\": \"abc\"");
    assert_contains(&assert_imports(addr, flags, &page, 8, document), "only a part");

    let values = r#"{"Item":{"key":{"B":"YQ=="},"value":{"B":"/w=="},"ttl":{"N":"1000000000"}}}
        {"Item":{"key":{"S":"b"},"value":{"BS":["/w=="]}}}
        {"Item":{"key":{"S":"c"},"value":{"S":"0xff"},"ttl":{"N":"0"}}}"#;
    let records = r#"{"key":"a","value":"/w==","encoding":"base64"}
        {"key":"b","value":["/w=="],"encoding":"base64","type":"set"}
        {"key":"c","value":"0xff"}"#;
    let flags = "--from 'dynamodb(ttl expiry)'";
    assert_imports(addr, flags, values, 0, records);

    let console = r#""id","name","tags","ttl"
"1","Ann","[{""S"":""a""}]","4102444800""#;
    let record = r#"{"key":"1","expires_at":4102444800,"value":{"id":"1","name":"Ann","tags":["a"],"ttl":"4102444800"}}"#;
    assert_contains(&import(addr, "", console, 8), "--from dynamodb");
    let saved_again = format!(";;;;\n{console}\n").replace(',', ";").replace("\"\n", "\";\n");
    for file in [console, &saved_again] {
        assert_imports(addr, flags, file, 0, record);
    }
    assert_imports(
        addr,
        "--from dynamodb",
        "\"id (S)\",\"value (B)\"\n\"a\",\"YQ==\"",
        0,
        "key,value\na,a",
    );
}

/// The options that an error about a table offers.
fn list_advice(error: &str) -> Vec<String> {
    let options = error.split("--from ").skip(1).map(|rest| match rest.strip_prefix('\'') {
        Some(quoted) => quoted.split('\'').next().unwrap(),
        None => rest.split([' ', ',', '\n']).next().unwrap(),
    });
    options.map(|value| format!("--from '{value}'")).collect()
}

#[test]
fn unclear_table_is_refused_with_one_option_for_each_reading() {
    let (_scratch, node) = start_node();
    let addr = &node.addr;
    let item = r#"{"id":{"S":"a"},"value":{"S":"b"},"purge on":{"N":"4102444800"}}"#;
    let cases: [(&str, &str, &[&str]); 9] = [
        ("dsbulk", "id,data\n1,YWJj\n", &["key,value\n1,abc", "key,value\n1,YWJj"]),
        ("dsbulk", "id,data\n1,\"\"\n2,YQ==\n", &["key,value\n1,\n2,a", "key,value\n1,\n2,YQ=="]),
        ("cqlsh", "1,0x61\r\n", &["key,value\n1,a", r#"{"key":"1","value":"0x61"}"#]),
        (
            "cqlsh",
            r#"1,"a,\\n""#,
            &[r#"{"key":"1","value":"a,\n"}"#, r#"{"key":"1","value":"a,\\n"}"#],
        ),
        ("cqlsh", "1,a,b\r\n", &[r#"{"key":"1","value":{"c1":"1","c2":"a","c3":"b"}}"#]),
        ("dsbulk", "owner,id,n\nann,1,x\n", &["key,value\nann:1,x"]),
        (
            "dsbulk",
            r#"{"id":1,"n":2,"n_ttl":900}"#,
            &["key,value,ttl\n1,2,900", r#"{"key":"1","value":{"id":1,"n":2,"n_ttl":900}}"#],
        ),
        (
            "dynamodb(id key)",
            item,
            &[
                "key,value,expires_at\na,b,4102444800",
                r#"{"key":"a","value":{"id":"a","value":"b","purge on":4102444800}}"#,
            ],
        ),
        ("dynamodb", "id,value\nTotal,7\n", &[r#"{"key":"Total","value":7}"#]),
    ];
    for (from, file, readings) in cases {
        let advice = list_advice(&import(addr, &format!("--dry-run --from '{from}'"), file, 8));
        assert_eq!(advice.len(), readings.len(), "{advice:?} for {file}");
        for (option, records) in advice.iter().zip(readings) {
            assert_imports(addr, option, file, 0, records);
        }
    }
    for (flags, message) in [
        ("--key-column id", "does not apply to a table: list its columns"),
        ("--from 'dynamodb(id primary)'", "\"primary\" cannot follow \"id\""),
        ("--from 'dynamodb(a value, b value)'", "one value"),
        ("--from 'dynamodb(id key, ID)'", "listed twice"),
    ] {
        assert_contains(&import(addr, flags, item, 2), message);
    }
}

#[test]
fn what_would_be_stored_as_something_else_is_refused_with_its_cause() {
    let (_scratch, node) = start_node();
    let dumped = |rest: &str| format!(r#"{{"db":0,"key":"k",{rest}}}"#);
    for (flags, file, message) in [
        (
            "",
            &*dumped(r#""type":"list","values":["a"]"#),
            "key \"k\": Coronet has no type \"list\"",
        ),
        ("", r#"{"key":"k","type":"ZSET","value":[["a",1]]}"#, "no type \"zset\""),
        ("", &dumped(r#""type":"hash","hash":{"f":"1"},"expire":{"f":9}"#), "fields of the hash"),
        ("", &dumped(r#""type":"string","value":"\ufffd""#), "in place of bytes"),
        ("", "[{\r\n\"tags\":[\"a\"]}]", "rdbtools"),
        ("", "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\nb\r\n", "commands of Redis"),
        ("", "key,value\n1,say \\\"hi\\\"\n", "--from cqlsh"),
        ("", "key,value\n1,\"{\\\"a\\\":1}\"\n", "--from dsbulk"),
        ("", "key,value\n1,0xcafe\n", "--hex value or --text value"),
        ("", "key,value,ttl(value)\n1,a,5\n", "--from dsbulk"),
        ("", "key,value,expiry\n1,a,4102444800\n", "--expiry-column"),
        ("", "key,value,ttl\n1,a,1900000000\n", "--expiry-column ttl"),
        ("--from cqlsh", "1,\r\n", "is null"),
        ("--from cqlsh", " id | body\n----+------\n  1 |    a\n", "COPY TO or SELECT JSON"),
        ("--from cqlsh", r#"1,"say ""hi""""#, "as it was exported"),
        ("--from 'dynamodb(ttl expiry)'", "id,ttl\n1,4.1E+09\n", "is not a time"),
        ("--from cqlsh", "ann,hello\r\n", "can be a header or a row"),
        ("--from 'cqlsh(id key, a)'", "1,a,b\r\n", "list its 3 columns"),
        ("--from 'cqlsh(id key, bdy)'", "id,body\r\n1,a\r\n", "no column \"bdy\""),
        ("--from 'dsbulk(a base64)'", "id,a,b\n1,YQ==,x\n", "a value base64"),
        ("--from dynamodb", "Items of May,\nid,n\n", "remove any title"),
        ("--from dsbulk", "id,a,b,ttl(a),ttl(b)\n1,x,y,900,\n", "expire at different times"),
        ("--from dsbulk", "apple,1\nid,n\n", "has no header"),
        ("--from cqlsh --dry-run", "1,a\r\nid,body\r\n", "line 2: the row \"id\" can be a header"),
        ("--from 'dsbulk(di key)'", "id,a\n1,x\n", "correct --from"),
        (
            "",
            r#"{"Metadata":{"WriteTimestampMicros":"1"},"Keys":{"k":{"S":"a"}}}"#,
            "a full export",
        ),
        ("", "$ion_1_0 {Item:{k:\"a\"}}", "DynamoDB JSON"),
    ] {
        let text = import(&node.addr, flags, file, 8);
        assert_contains(&text, message);
        assert!(!text.contains("--ignore-columns"), "{text}");
    }
    assert_eq!(export_sorted(&node.addr, "--allow-empty"), "");
}
