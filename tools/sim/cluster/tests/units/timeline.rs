use coronet_sim_cluster::record::Event;
use coronet_sim_cluster::record::EventKind;
use coronet_sim_cluster::record::Lane;
use coronet_sim_cluster::timeline::*;

#[test]
fn page_is_self_contained_and_escaped() {
    let event = |kind, lane, to, text: &str| Event {
        kind,
        from: 1_000,
        until: 3_000,
        lane,
        to,
        text: text.to_owned(),
    };
    let events = [
        event(EventKind::Message, Lane::Host(0), Some(1), "12 bytes"),
        event(EventKind::Failure, Lane::Client(0), None, "lost </script>"),
    ];
    let page = render_page("seed 7 <b>", "three nodes", &events);
    assert!(page.contains(r#"["node-1","node-2","client-1"]"#), "{page}");
    assert!(page.contains(r#"[0,0,1,1,3,"12 bytes"]"#), "{page}");
    assert!(page.contains("seed 7 &lt;b&gt;"));
    assert!(page.contains("three nodes"));
    assert_eq!(page.matches("</script>").count(), 1);
    assert!(!page.contains("http"), "the page loads external resources");
}
