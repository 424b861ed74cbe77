//! Files as people and spreadsheets save them.

use super::{assert_contains, export_sorted, import};
use crate::{expect_failure, run_line, start_node};

#[test]
fn untidy_file_gives_the_result_of_a_clean_one() {
    let (_scratch, node) = start_node();
    let csv = "key,value\n007,Zoë\nb,'tis\n";
    let jsonl = "{\"key\":\"007\",\"value\":\"Zoë\"}\n{\"key\":\"b\",\"value\":\"'tis\"}\n";
    let files: [(&str, Vec<u8>); 15] = [
        ("", csv.replace('\n', "\r").replace(',', "|").into()),
        ("", format!("\u{feff}{csv}").replace('\n', "\r\n").into()),
        ("", format!("\u{feff}{csv}").encode_utf16().flat_map(u16::to_be_bytes).collect()),
        ("--encoding utf-16le", jsonl.encode_utf16().flat_map(u16::to_le_bytes).collect()),
        ("", jsonl.replace('\n', "\r\n\r\n\u{feff}").into()),
        ("", "sep=;\n\"Stock, May\n;;\n;Value;KEY;\n\n;Zoë;007;\n;;;\n;'tis;b\n".into()),
        ("", csv.replace(',', " , ").into()),
        ("", csv.repeat(2).into()),
        ("", format!("[{}]", jsonl.replacen('\n', ",", 1)).into()),
        ("", jsonl.replace('{', "{\n  ").replace(',', ",\n  ").into()),
        ("--encoding latin-1", b"key,value\n007,Zo\xeb\nb,'tis".into()),
        ("--hex value", b"key,value\n007,0x5a6fc3ab\nb,27746973\n".into()),
        ("--hex key,value", b"key,value\n0x303037,0X5A6FC3AB\n0x62,0x27746973\n".into()),
        ("--columns key,value", "007\tZoë\nb\t'tis".into()),
        ("--key-column id --ignore-columns n", "id,n,value\n007,1,Zoë\nb,2,'tis".into()),
    ];
    for (number, (flags, file)) in files.iter().enumerate() {
        import(&node.addr, "", "key,value\n007,old\nb,old", 0);
        import(&node.addr, flags, file, 0);
        assert_eq!(export_sorted(&node.addr, ""), jsonl, "file {number}");
    }
    import(&node.addr, "", "key,value,type\ncount,12.0,counter\n", 0);
    let document = r#"{"b": 1.10, "a": 123456789012345678901234567890}"#;
    import(&node.addr, "", format!(r#"{{"key": 7, "value": {document}}}"#), 0);
    assert_eq!(run_line(&node.addr, "get 7"), document);
}

#[test]
fn unclear_input_is_reported_with_line_and_cause() {
    let (_scratch, node) = start_node();
    let files: [(&[u8], &str); 19] = [
        (b"k\0e\0y\0\n\0", "line 1: the text is not UTF-8; UTF-16 without a byte order mark"),
        (b"\0k\0e\0y\0\n", "needs --encoding utf-16le or utf-16be"),
        (b"a,1\n", "line 1: found no header"),
        (b"key,value,tll\n", "line 1: unknown field \"tll\""),
        (b"key,value\r\n\r\na,Zo\xeb\r\n", "line 3: the text is not UTF-8"),
        (b"key,value\na,1,5\n", "line 2: cell 3"),
        (b"key,value\n,\"x\ny\"\nmilk\n", "line 4: the value is missing"),
        (b"key,value\na,\"x\nb,y\n", "line 2: a quote is not closed"),
        (b"key,value\na,\"x\nb,\"y\"\n", "line 2: text follows the closing quote"),
        (b"key,value\na ,1\n", "line 2: \"a \" has spaces"),
        (b"key,value,encoding\na,YWJj", "line 2: the last row ends early"),
        (b"key,value,ttl\na,1,1.000\n", "line 2: ttl \"1.000\""),
        (b"key,value,expires_at\na,1,2100-01-02 00:00:00\n", "not a time with a zone"),
        (b"key,value,type\na,1.23E+15,counter\n", "line 2: \"1.23E+15\""),
        (b"PK\x03\x04", "a workbook"),
        (b"[\n{},\n{\"key\":", "line 3: the JSON ends early"),
        (br#"{"key":"a","value":1,"value":2}"#, "line 1: \"value\" appears twice"),
        (br#"{"key":"a","value":null}"#, "line 1: the value is missing"),
        (br#"{"key":"a","value":{"b":[]},"type":"map"}"#, "line 1: an empty set"),
    ];
    for (file, message) in files {
        assert_contains(&import(&node.addr, "", file, 8), message);
    }
    assert_eq!(run_line(&node.addr, "ls"), "");
}

#[test]
fn exported_text_is_marked_and_returns_with_or_without_the_mark() {
    let (_scratch, node) = start_node();
    let addr = &node.addr;
    let texts = ["=A1", "+1", "-1", "@x", "007", "1e5", "1/2", "SEPT2", "Mar 1", "TRUE", "#N/A"];
    let rows = texts.map(|text| format!("{text},{text}\n")).concat();
    import(addr, "", format!("key,value\nuser:1,'tis\n{rows}"), 0);
    let before = export_sorted(addr, "");
    let csv = run_line(addr, "export --format csv");
    texts.iter().for_each(|text| assert_contains(&csv, &format!("\"'{text}\",\"'{text}\"")));
    assert_contains(&csv, "\n\"user:1\"");
    for saved in [csv.replace("\n\"'", "\n\"").replace(",\"'", ",\""), csv] {
        import(addr, "", saved, 0);
        assert_eq!(export_sorted(addr, ""), before);
    }
}

#[test]
fn no_separator_uncovers_a_formula() {
    let (_scratch, node) = start_node();
    let records = r#"{"key":"k;=1","value":"x;=1+1;"}
        {"key":"b","value":"x, +1|@A1;\"-1\t=1"}
        {"key":"c","value":{"=1":-1,"a;=1":["+1","=1"]},"type":"map"}
        {"key":"d","value":[{"value":"x;=1"},{"value":"x,=1"}],"type":"siblings"}"#;
    import(&node.addr, "", records, 0);
    for format in ["--format csv", "--format tsv", "--delimiter ;"] {
        let csv = run_line(&node.addr, &format!("export {format}"));
        for cell in csv.split([',', ';', '\t', '|', '\n']) {
            let start = cell.trim_start_matches(['"', ' ']);
            assert!(!start.starts_with(['=', '+', '-', '@']), "{cell} in {csv}");
        }
        assert_contains(&import(&node.addr, "--compare", csv, 0), "matched 4 keys");
    }
    let of_earlier_release = "key,value,encoding\n\"k;=1\",\"'x;=1+1;\",apostrophe\n";
    import(&node.addr, "--compare", of_earlier_release, 0);
}

#[test]
fn rows_above_the_header_are_no_title() {
    let (_scratch, node) = start_node();
    let rows =
        ["apple,1", "Apple,", "green tea,", ",1", "apple,\"two\nlines\"", "Prices\ngreen tea,1"];
    for above in rows {
        let text = import(&node.addr, "", format!("{above}\nkey,value\nmilk,4\n"), 8);
        assert_contains(&text, "looks like a row");
    }
    assert_eq!(run_line(&node.addr, "ls"), "");
    for title in ["Prices", "Prices of May,\n,", "# stock, May"] {
        import(&node.addr, "", format!("{title}\nkey,value\nmilk,4\n"), 0);
    }
}

#[test]
fn sum_or_title_among_the_rows_is_a_key_only_on_request() {
    let (_scratch, node) = start_node();
    let addr = &node.addr;
    let rows = "Prices of May,\nmilk,4\ngreen tea,\n\"Total\",\"4\"\n";
    for (flags, file) in [("", &*format!("key,value\n{rows}")), ("--columns key,value", rows)] {
        let text = import(addr, flags, file, 8);
        assert_contains(&text, "\"Prices of May\" can be a title");
        assert_contains(
            &text,
            "\"Total\" can be a sum or a key: remove the row, or add --text key",
        );
        assert_eq!(run_line(addr, "ls --sorted"), "green tea\nmilk\n");
    }
    import(addr, "--columns key,value --text key", rows, 0);
    let exported = run_line(addr, "export --format csv");
    assert_contains(&import(addr, "--compare", exported, 0), "matched 4 keys");
}

#[test]
fn characters_that_spreadsheets_drop_are_escaped_in_every_type() {
    let (_scratch, node) = start_node();
    let records = r#"{"key":"\ufeffa","value":"\u007f"}
        {"key":"b\u0085","value":"\ufeffb","type":"register"}
        {"key":"c","value":{"\u007f":["\ufeff\u2028"]},"type":"map"}
        {"key":"d","value":[{"value":"\u009b"},{"value":"\uffff"}],"type":"siblings"}"#;
    import(&node.addr, "", records, 0);
    let csv = run_line(&node.addr, "export --format csv");
    assert!(csv.chars().skip(1).all(|c| c.is_ascii_graphic() || c == '\n'), "{csv:?}");
    assert_contains(&import(&node.addr, "--compare", csv, 0), "matched 4 keys");
}

#[test]
fn units_and_zones_mean_the_same_in_files_and_arguments() {
    let (_scratch, node) = start_node();
    let addr = &node.addr;
    assert_contains(&import(addr, "", "key,value,ttl\na,1,5M\n", 8), "ttl \"5M\"");
    for line in ["put a 1 --ttl", "mutate a increment --ttl", "quorum what-if --within"] {
        expect_failure(addr, &format!("{line} 5M"), 2, "5min");
    }
    run_line(addr, "put a 1 --ttl 2H");
    import(addr, "--compare", "key,value,ttl\na,1,7200\na,1,1H 60MIN\n", 0);
    let times = ["T14:00:00+0200", "T12:15:00+0015", " 06:30:00 -0530", " 12:00:00 UTC"];
    let rows = times.map(|time| format!("z{time},1,counter,2100-01-01{time}\n")).concat();
    import(addr, "", format!("key,value,type,expires_at\n{rows}"), 0);
    assert_eq!(export_sorted(addr, "").matches("2100-01-01T12:00:00Z").count(), times.len());
}
