//! Files as people and spreadsheets save them.

use super::{assert_contains, export_sorted, import};
use crate::{run_line, start_node};

#[test]
fn untidy_file_gives_the_result_of_a_clean_one() {
    let (_scratch, node) = start_node();
    let csv = "key,value\n007,Zoë\nb,'tis\n";
    let jsonl = "{\"key\":\"007\",\"value\":\"Zoë\"}\n{\"key\":\"b\",\"value\":\"'tis\"}\n";
    let files: [(&str, Vec<u8>); 11] = [
        ("", csv.replace('\n', "\r").replace(',', "|").into()),
        ("", format!("\u{feff}{csv}").replace('\n', "\r\n").into()),
        ("", format!("\u{feff}{csv}").encode_utf16().flat_map(u16::to_be_bytes).collect()),
        ("", jsonl.encode_utf16().flat_map(u16::to_le_bytes).collect()),
        ("", jsonl.replace('\n', "\r\n\r\n\u{feff}").into()),
        ("", "sep=;\n\"Stock, May\n;;\n;Value;KEY;\n\n;Zoë;007;\n;;;\n;'tis;b\n".into()),
        ("", csv.replace(',', " , ").into()),
        ("", csv.repeat(2).into()),
        ("--encoding latin-1", b"key,value\n007,Zo\xeb\nb,'tis".into()),
        ("--columns key,value", "007\tZoë\nb\t'tis".into()),
        ("--key-column id --ignore-columns n", "id,n,value\n007,1,Zoë\nb,2,'tis".into()),
    ];
    for (number, (flags, file)) in files.iter().enumerate() {
        import(&node.addr, "", "key,value\n007,old\nb,old", 0);
        import(&node.addr, flags, file, 0);
        assert_eq!(export_sorted(&node.addr, ""), jsonl, "file {number}");
    }
    let sum = import(&node.addr, "", "key,value,type\nTotal,12.0,counter\n", 0);
    assert_contains(&sum, "line 2: the row looks like a sum");
    let document = r#"{"b": 1.10, "a": 123456789012345678901234567890}"#;
    import(&node.addr, "", format!(r#"{{"key": 7, "value": {document}}}"#), 0);
    assert_eq!(run_line(&node.addr, "get 7"), document);
}

#[test]
fn unclear_input_is_reported_with_line_and_cause() {
    let (_scratch, node) = start_node();
    let files: [(&[u8], &str); 17] = [
        (b"a,1\n", "line 1: found no header"),
        (b"key,value,tll\n", "line 1: unknown field \"tll\""),
        (b"key,value\r\n\r\na,Zo\xeb\r\n", "line 3: the text is not UTF-8"),
        (b"key,value\na,1,5\n", "line 2: cell 3"),
        (b"key,value\n,\"x\ny\"\nTotal\n", "line 4: the value is missing"),
        (b"key,value\na,\"x\nb,y\n", "line 2: a quote is not closed"),
        (b"key,value\na,\"x\nb,\"y\"\n", "line 2: text follows the closing quote"),
        (b"key,value\na ,1\n", "line 2: \"a \" has spaces"),
        (b"key,value,encoding\na,YWJj", "line 2: the last row ends early"),
        (b"key,value,ttl\na,1,1.000\n", "line 2: ttl \"1.000\""),
        (b"key,value,expires_at\na,1,2100-01-02 00:00:00\n", "not a time with a zone"),
        (b"key,value,type\na,1.23E+15,counter\n", "line 2: \"1.23E+15\""),
        (b"PK\x03\x04", "a workbook"),
        (b"[\n{}]", "line 1: JSON Lines has one object per line"),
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
