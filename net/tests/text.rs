//! Text that people write and read.

use coronet_net::text_file::*;
use coronet_ring::key_hash;
use coronet_text::*;

const MASK: KeyMask<'_> = KeyMask { secret: [2; 16], keyspace: "default" };

#[test]
fn marks_utf16_and_line_ends_yield_the_same_lines() {
    let text = "\u{feff}Zoë\r\n\r\n上🙂\r\n";
    for bytes in [
        text.as_bytes().to_vec(),
        text.replace('\n', "").into_bytes(),
        text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ] {
        assert_eq!(decode_text(&bytes).unwrap(), "Zoë\n\n上🙂\n");
        assert_eq!(Vec::from_iter(read_lines(&bytes[..]).map(Result::unwrap)), ["Zoë", "", "上🙂"]);
    }
}

#[test]
fn unknown_encoding_is_refused_with_its_line() {
    for bytes in [&b"a\nB\xfcro"[..], b"\n\0a\0", b"\xff\xfe\n\0a", b"\xff\xfe\n\0\0\xd8"] {
        let streamed = read_lines(bytes).find_map(Result::err).unwrap();
        for error in [decode_text(bytes).unwrap_err(), streamed] {
            assert!(error.to_string().starts_with("line 2 "), "{error}");
        }
    }
}

#[test]
fn only_printable_text_is_shown_as_it_is() {
    assert_eq!(escape_bytes("Zoë 東京 हिन्दी".as_bytes()), "Zoë 東京 हिन्दी");
    for bytes in [&b"\x1b[2J\n\\\"\xff"[..], "\u{9b}\u{202e}\u{a0}\u{200b}".as_bytes()] {
        assert_eq!(escape_bytes(bytes), bytes.escape_ascii().to_string());
    }
    assert_eq!(escape_start(&"東京".as_bytes()[..5]), "東…");
    assert_eq!(escape_controls(b"a\t\r\n\r\xc2\x9b\x9b"), "a\t\n\\u000d\\u009b\\x9b");
}

#[test]
fn figures_get_fitting_units_and_plurals() {
    let sizes = [0, 65_536, 75_269_980_160, u64::MAX].map(format_bytes);
    assert_eq!(sizes, ["0 B", "64 KiB", "70.10 GiB", "16.00 EiB"]);
    assert_eq!(format_count(1, "data core"), "1 data core");
    let counts = ["key", "entry", "batch"].map(|noun| format_count(2, noun));
    assert_eq!(counts, ["2 keys", "2 entries", "2 batches"]);
}

#[test]
fn durations_have_any_case_and_unclear_or_huge_ones_are_refused() {
    for text in ["90m", "1.5H", " 1h 30MIN ", "1h30m", "5 400 s", "5.4e3s", ".0625 Days"] {
        assert_eq!(parse_duration(text).map(|it| it.as_nanos()), Some(5_400_000_000_000), "{text}");
    }
    let huge = ["18446744073709551615s 1000ms", "18446744073709551615y", "inf s"];
    for text in
        ["", "5", "5M", "1h 5M", "h", "-1s", "1h 5", "1,5h", "NaN s", "5é"].iter().chain(&huge)
    {
        assert_eq!(parse_duration(text), None, "{text}");
    }
    assert_eq!(parse_seconds("1.5"), parse_duration("1500ms"));
    assert_eq!((parse_lifetime("60.0"), parse_lifetime("1.000")), (parse_duration("1m"), None));
}

#[test]
fn sizes_and_times_of_the_manual_are_read_and_written_back() {
    for (text, bytes) in [
        ("7", 7),
        ("4096", 4096),
        ("64 MiB", 64 << 20),
        ("1.5 GiB", 3 << 29),
        ("512Mi", 512 << 20),
        ("256mb", 256_000_000),
        ("64 MB", 64_000_000),
        ("2K", 2048),
        ("1t", 1 << 40),
        ("1TB", 1_000_000_000_000),
    ] {
        assert_eq!([parse_size(text), parse_size(&format_size_setting(bytes))], [Some(bytes); 2]);
    }
    assert_eq!(["99999999999 GiB", "1.024", "1,5 kb", "MiB", ""].map(parse_size), [None; 5]);
    for (text, millis) in
        [("0", 0), ("50 ms", 50), ("5min", 300_000), ("1h 30m", 5_400_000), ("2 days", 172_800_000)]
    {
        let time = Some(std::time::Duration::from_millis(millis));
        assert_eq!([text, &format_millis_setting(millis)].map(parse_duration), [time; 2]);
    }
}

#[test]
fn zones_apply_in_every_spelling() {
    let parse = |time: &str| parse_time(&format!("1970-01-02{time}")).map(|it| it.as_secs());
    for time in
        ["t00:00:00z", " 00:00:00 UTC", "T02:00:00.5+02:00", "T00:15:00+0015", " 02:00:00,1 +02"]
    {
        assert_eq!(parse(time), Some(86_400), "{time}");
    }
    assert_eq!(parse("T00:00:00-0130"), Some(91_800));
    for zone in ["", "+", "+015", "+2400", "+02:60", "++2", " CET", "Z+02", "é", "+1é1"] {
        assert_eq!(parse(&format!("T12:00:00{zone}")), None, "{zone}");
    }
}

#[test]
fn masked_key_keeps_a_quarter_of_its_bytes_up_to_eight_and_can_be_recognized() {
    for (key, prefix) in [
        ("abc", ""),
        ("otp:1234", "ot"),
        ("sess:0123456789abcdef", "sess:"),
        (&"0123456789".repeat(20), "01234567"),
        ("a\"b\n and much more text", "a"),
        ("東京東京東京", ""),
    ] {
        let name = KeyExcerpt::of(key.as_bytes()).format_name(MASK, false);
        assert_eq!(
            name.split_once('…').map(|(start, hash)| (start, hash.len())),
            Some((prefix, 16))
        );
        let masked = MaskedKey::parse(&name).unwrap();
        assert_eq!(masked.prefix, prefix);
        let hash = key_hash(key.as_bytes());
        assert_eq!(masked.hash, MASK.apply(hash));
        assert_ne!(masked.hash, MASK.apply(hash + 1));
        assert_ne!(masked.hash, KeyMask { keyspace: "other", ..MASK }.apply(hash));
        assert_ne!(masked.hash, KeyMask { secret: [0; 16], ..MASK }.apply(hash));
    }
    let key = KeyExcerpt::of(b"a \"long\" key");
    assert_eq!(key.format_name(MASK, true), r#"a \"long\" key"#);
    let cut =
        MaskedKey::parse(&KeyExcerpt { start: b"a \"l", ..key }.format_name(MASK, true)).unwrap();
    assert!(cut.prefix == "a" && cut.hash == MASK.apply(key.hash));
    assert_eq!(MaskedKey::parse("sess:…12"), None);
}
