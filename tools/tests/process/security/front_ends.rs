//! Logins and rights in HTTP and RESP.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{SHOP, Site};
use crate::support::find_free_addresses;

#[test]
fn each_http_request_needs_its_own_credentials() {
    let site = Site::create();
    let viewer = site.expect_success("user add viewer --grant monitor");
    let (_node, http) = site.start_listening("CORONET_LISTEN_HTTP");
    let encode_basic_auth =
        |pair: String| format!("Authorization: Basic {}\r\n", STANDARD.encode(pair));
    let shop = encode_basic_auth(format!("shop:{}", site.password));
    let viewer = encode_basic_auth(format!("viewer:{}", viewer.trim()));
    let get = |path: &str, headers: &str| {
        format!("GET {path} HTTP/1.1\r\nHost: db.example\r\n{headers}\r\n")
    };
    let fetch_statuses = |requests: &[String]| {
        let replies = site.exchange_bytes(&http, None, requests.concat());
        replies.split("HTTP/1.1 ").skip(1).map(|reply| &reply[..3]).collect::<Vec<_>>().join(" ")
    };
    let put = |headers: &str| {
        format!(
            "PUT /kv/shop/a HTTP/1.1\r\n{headers}Content-Type: a/b\r\nContent-Length: 50000\r\n\r\n"
        )
    };
    let pipeline = [
        put(&shop) + &"x".repeat(50_000),
        get("/kv?prefix=shop/", &shop),
        get("/kv/shop/a", &viewer),
        get("/status", &viewer),
        get("/status", &shop),
        get("/kv/shop/a", &shop),
        get("/kv/shop/a", ""),
        get("/kv/shop/a", &shop),
    ];
    assert_eq!(fetch_statuses(&pipeline), "200 200 403 200 403 200 401");
    let wrong = get("/kv/shop/a", &encode_basic_auth("shop:wrong".to_owned()));
    assert_eq!(fetch_statuses(&[get("/kv/shop/a", &shop), wrong.repeat(2)]), "200 401");
    assert_eq!(fetch_statuses(&[put("")]), "401");
    assert_eq!(fetch_statuses(&[get("/livez", "").repeat(2)]), "200");
    assert_eq!(fetch_statuses(&[format!("GET /{}", "a".repeat(16 << 10))]), "431");
    assert!(site.exchange_bytes(&http, None, get("/", "")).contains("WWW-Authenticate: Basic"));
    let metrics = site.fetch(&http, "admin", "/metrics");
    assert!(metrics.contains("\ncoronet_certificate_expiry_timestamp_seconds "), "{metrics}");
}

#[test]
fn redis_command_without_a_login_is_rejected() {
    let site = Site::create();
    let (_node, resp) = site.start_listening("CORONET_LISTEN_RESP");
    let fetch_first_words = |cert, commands: &str| {
        let commands = commands.replace("SECRET", &site.password).replace(';', "\r\n");
        let replies = site.exchange_bytes(&resp, cert, commands);
        replies.lines().filter_map(|line| line.split(' ').next()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(
        fetch_first_words(
            None,
            "INFO;AUTH shop SECRET;SET shop/a 1;MGET shop/a b;DBSIZE;RESET;GET shop/a;QUIT;"
        ),
        "-NOAUTH +OK +OK -NOPERM -NOPERM +RESET -NOAUTH +OK"
    );
    let hello_reply =
        fetch_first_words(None, "HELLO 3 AUTH shop SECRET SETNAME a;GET shop/a;QUIT;");
    assert!(hello_reply.starts_with("%7") && hello_reply.ends_with("$1 1 +OK"), "{hello_reply}");
    assert_eq!(
        fetch_first_words(None, "AUTH shop SECRET;AUTH admin x;GET shop/a;"),
        "+OK -WRONGPASS"
    );
    assert_eq!(fetch_first_words(Some("user-admin.crt"), "DBSIZE;QUIT;"), ":1 +OK");
    assert_eq!(fetch_first_words(None, &"PING;".repeat(100)), "-NOAUTH ".repeat(16) + "-ERR");
    assert_eq!(fetch_first_words(None, &format!("*1;$99999;{}", "a".repeat(16 << 10))), "-ERR");
}

#[test]
fn rename_combined_sets_and_figures_need_their_rights() {
    let site = Site::create();
    let (_node, resp) = site.start_listening("CORONET_LISTEN_RESP");
    let run = |cert, line: &str| {
        site.exchange_bytes(&resp, cert, format!("{line};QUIT;").replace(';', "\r\n"))
    };
    let as_admin = |line| run(Some("user-admin.crt"), line);
    let as_shop = |line| run(None, &format!("AUTH shop {};{line}", site.password));
    as_admin("SADD shop/a 1;SADD b 2");
    for line in
        ["RENAME shop/a b", "RENAME b shop/a", "SUNION shop/a b", "MEMORY USAGE b", "FLUSHDB"]
    {
        assert!(as_shop(line).starts_with("+OK\r\n-NOPERM"), "{line}");
    }
    assert!(as_admin("SUNION shop/a b").starts_with("*2\r\n"));
    assert!(as_admin("INFO").contains("used_memory:"));
    let info = as_shop("INFO");
    assert!(
        info.contains("loading:0") && !info.contains("used_memory") && !info.contains("Keyspace"),
        "{info}"
    );
    assert!(as_shop("CLUSTER NODES").contains(&resp));
    assert!(run(None, "CLUSTER NODES").starts_with("-NOAUTH"));
}

/// The connections alternate between two cores.
#[test]
fn scripts_need_their_right_and_act_with_those_of_their_caller() {
    let site = Site::create();
    site.expect_success("user grant shop script:default/shop/lock");
    site.expect_success("user grant shop script,read:default/public/");
    site.expect_success("user grant shop script,write:default/inbox/");
    let (node, resp) = site.start_listening("CORONET_LISTEN_RESP");
    let as_admin = |line: &str| {
        site.exchange_bytes(&resp, Some("user-admin.crt"), format!("{line}\r\nQUIT\r\n"))
    };
    let loaded = as_admin("SCRIPT LOAD return(redis.call(ARGV[1],KEYS[1]))");
    let sha = loaded.lines().nth(1).unwrap();
    for (call, expected) in [
        ("shop/lock INCR", ":1"),
        ("shop/a INCR", "lacks the right `script`"),
        ("public/a EXISTS", ":0"),
        ("public/a INCR", "lacks the right `write`"),
        ("inbox/a INCR", "lacks the right `read`"),
    ] {
        let lines = format!("AUTH shop {}\r\nEVALSHA {sha} 1 {call}\r\nQUIT\r\n", site.password);
        let replies = site.exchange_bytes(&resp, None, lines);
        assert!(replies.contains(expected), "{call}: {replies}");
        assert_eq!(replies.contains("-NOPERM"), expected.contains("lacks"), "{replies}");
    }
    let with_script =
        |key| format!("MULTI\r\nEVALSHA {sha} 1 {key} EXISTS\r\nAPPEND {key} x\r\nEXEC");
    for (lines, expected) in [
        (with_script("public/a"), "*2\r\n:0\r\n-NOPERM"),
        (with_script("shop/a"), "lacks the right `script`"),
        ("APPEND public/a x".to_owned(), "-NOPERM"),
        ("SPOP inbox/a".to_owned(), "-NOPERM"),
        ("SPOP shop/a".to_owned(), "$-1"),
    ] {
        // The port of the binary protocol serves cluster clients.
        for (address, login) in [(&resp, true), (&site.addr, true), (&site.addr, false)] {
            let password = if login { site.password.as_str() } else { "wrong" };
            let auth =
                format!("*3\r\n$4\r\nAUTH\r\n$4\r\nshop\r\n${}\r\n{password}\r\n", password.len());
            let replies = site.exchange_bytes(address, None, format!("{auth}{lines}\r\nQUIT\r\n"));
            assert!(
                replies.contains(if login { expected } else { "-WRONGPASS" }),
                "{lines}: {replies}"
            );
        }
    }
    let anonymous = site.exchange_bytes(&site.addr, None, "*1\r\n$6\r\nDBSIZE\r\nQUIT\r\n");
    assert!(anonymous.starts_with("-NOAUTH"), "{anonymous}");
    assert!(as_admin("DBSIZE").starts_with(":1\r\n"));
    super::wait_for_log(&node, "script in default");
}

#[test]
fn setting_turns_scripts_off() {
    let site = Site::create();
    let [resp] = find_free_addresses();
    let _node = site
        .start_node(&site.addr, &[("CORONET_LISTEN_RESP", &resp), ("CORONET_RESP_SCRIPTS", "off")]);
    let lines = "EVAL return(1) 1 k\r\nSCRIPT LOAD return(1)\r\nQUIT\r\n";
    let replies = site.exchange_bytes(&resp, Some("user-admin.crt"), lines);
    assert_eq!(replies.matches("-UNSUPPORTED").count(), 2, "{replies}");
}

#[test]
fn benchmark_logs_in_over_resp() {
    let site = Site::create();
    let (_node, resp) = site.start_listening("CORONET_LISTEN_RESP");
    let bench =
        format!("bench --resp {resp} --keys 8 --connections 2 --requests 50 --load --check");
    site.expect_success(&format!("{bench} --prefix shop/ --yes {SHOP}"));
    std::fs::write(site.path("password"), "wrong").unwrap();
    let output = site.run_command(&format!("{bench} {SHOP}"));
    assert!(String::from_utf8_lossy(&output.stderr).contains("WRONGPASS"), "{output:?}");
}
