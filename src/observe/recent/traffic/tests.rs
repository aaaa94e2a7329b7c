//! Tests of the traffic counts and of their assessment, without a gate.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use super::{
    KINDS_MAX, ListenerTraffic, RequestSubject, ShapedText, TrafficAssessment, TrafficRecorder, TrafficReport,
};
use crate::base::Reason;
use crate::decide::rules::RuleMode;
use crate::observe::events::RefusalDetails;

fn traffic() -> TrafficRecorder {
    TrafficRecorder::new(RuleMode::Observe, ["order".into()].into())
}

fn would_refuse(traffic: &TrafficRecorder, path: &str, reason: Reason, client: u32) {
    let refusal = RefusalDetails {
        observed: true,
        token: (reason == Reason::StaleToken).then_some("1"),
        ..RefusalDetails::new(reason, IpAddr::V4(Ipv4Addr::from_bits(client)))
    };
    let subject = RequestSubject::Path {
        method: ShapedText::Fixed("PUT"),
        path: ShapedText::Path(path),
    };
    traffic.count_refusal(subject, None, true, &refusal);
}

fn report(gate: &str, traffic: &TrafficRecorder) -> TrafficReport {
    let mut listener = ListenerTraffic::new("shop", "http", false, Duration::from_secs(1));
    traffic.fill(&mut listener);
    TrafficReport {
        gates: [gate.to_owned()].into(),
        listeners: vec![listener],
    }
}

fn word(number: u32) -> String {
    let letters = number.to_string().into_bytes().into_iter();
    letters.map(|digit| char::from(digit - b'0' + b'a')).collect()
}

#[test]
fn a_flood_of_paths_is_counted_and_spares_the_kinds_of_other_clients() {
    let traffic = traffic();
    would_refuse(&traffic, "/orders/7", Reason::StaleToken, 1);
    for number in 0..20_000 {
        would_refuse(&traffic, &format!("/{}", word(number)), Reason::StaleToken, 2);
    }
    let kept: usize = traffic
        .tables
        .iter()
        .map(|table| table.lock().kinds.values().count())
        .sum();
    assert_eq!(kept, KINDS_MAX);
    let assessment = TrafficAssessment::of(report("a", &traffic));
    let listener = &assessment.report.listeners[0];
    let counted: u64 = listener.kinds.iter().map(|kind| kind.count).sum();
    assert_eq!(counted + listener.left_out, 20_001);
    assert!(
        listener
            .kinds
            .iter()
            .any(|kind| kind.last_client == Ipv4Addr::from_bits(1))
    );
    assert!(!assessment.ready && assessment.obstacles[0].contains("did not fit"));
}

#[test]
fn threads_and_gates_add_up_and_no_gate_counts_twice() {
    let traffic = traffic();
    std::thread::scope(|scope| {
        for id in 0..4 {
            let traffic = &traffic;
            scope.spawn(move || would_refuse(traffic, &format!("/orders/{id}"), Reason::StaleToken, 1));
        }
    });
    let mut joined = TrafficReport::default();
    for gate in ["a", "b", "a"] {
        let sent = serde_json::to_string(&TrafficAssessment::of(report(gate, &traffic))).unwrap();
        joined.join(serde_json::from_str(&sent).unwrap());
    }
    let counts: Vec<u64> = joined.listeners[0].kinds.iter().map(|kind| kind.count).collect();
    assert_eq!(counts, [8]);
    assert!(TrafficAssessment::of(joined).ready);
}

#[test]
fn only_stale_tokens_are_no_obstacle() {
    let traffic = traffic();
    assert!(
        !TrafficAssessment::of(report("a", &traffic)).ready,
        "no token has come"
    );
    would_refuse(&traffic, "/orders/7", Reason::StaleToken, 1);
    assert!(TrafficAssessment::of(report("a", &traffic)).ready);
    would_refuse(&traffic, "/orders/7", Reason::MissingToken, 1);
    assert!(!TrafficAssessment::of(report("a", &traffic)).ready);
    traffic.reset();
    assert!(report("a", &traffic).listeners[0].kinds.is_empty());
}
