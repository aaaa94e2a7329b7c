//! Replies as Redis and Valkey give them, split at every place.

use super::*;
use crate::wire::resp::ReplyParser;

/// Port 1 is a listener's, port 2 has no route, and the others have the listener `gate` at ten times the port.
fn route(node: &ClusterNode) -> NodeRoute {
    match node.ports[0] {
        1 => NodeRoute::Unchanged,
        2 => NodeRoute::Nowhere,
        port => NodeRoute::To(ClientEndpoint {
            host: "gate".into(),
            port: port * 10,
            has_tls: port == 9,
        }),
    }
}

/// A value in RESP. `[ ]` is an array, `{ }` a map, `>( )` a push, `:1` a number, `nil` a null, `-…` an error, `+…` a
/// line, `=…` a verbatim text, and each other word a text. `_` stands for a space, and `''` for nothing.
fn resp(text: &str) -> String {
    let mut open = vec![Vec::new()];
    for word in text.split(' ') {
        let word = word.replace('_', " ").replace("''", "");
        let value = match &*word {
            "[" | "{" | ">(" => {
                open.push(Vec::new());
                continue;
            }
            "]" | "}" | ")" => {
                let items: Vec<String> = open.pop().unwrap();
                let count = items.iter().filter(|item| !item.starts_with('>')).count();
                match &*word {
                    "]" => format!("*{count}\r\n{}", items.concat()),
                    "}" => format!("%{}\r\n{}", count / 2, items.concat()),
                    _ => format!(">{count}\r\n{}", items.concat()),
                }
            }
            "nil" => "$-1\r\n".into(),
            _ if word.starts_with([':', '-', '+']) => format!("{word}\r\n"),
            _ if word.starts_with('=') => format!("={}\r\ntxt:{}\r\n", word.len() + 3, &word[1..]),
            _ => format!("${}\r\n{word}\r\n", word.len()),
        };
        open.last_mut().unwrap().push(value);
    }
    open[0].concat()
}

/// Each entry has a command, its reply, and what the client has to get.
#[track_caller]
fn assert_rewritten(exchanges: &[(AwaitedReply, &str, &str)]) {
    for size in [1, 2, 7, usize::MAX] {
        let mut extractor = AddressExtractor::default();
        let mut parser = ReplyParser::default();
        for (awaited, reply, wanted) in exchanges {
            let mut out = Vec::new();
            for chunk in resp(reply).as_bytes().chunks(size) {
                let read = extractor.read(&mut parser, chunk, *awaited, |piece| match piece {
                    ReplyPiece::Plain(bytes) => out.extend_from_slice(bytes),
                    ReplyPiece::Listing(listing, value) => {
                        out.extend(match rewrite(listing, &value, &mut route) {
                            Ok(value) => value,
                            Err(RewriteError::NoRoute(node)) => format!("-no {node}\r\n").into(),
                            Err(RewriteError::Unreadable) => b"-unreadable\r\n".into(),
                        })
                    }
                });
                assert_eq!(read.unwrap().0, chunk.len());
            }
            let wanted = if wanted.is_empty() { reply } else { wanted };
            assert_eq!(String::from_utf8(out).unwrap(), resp(wanted), "{reply}");
        }
    }
}

#[test]
fn redirects_are_rewritten_at_any_depth_and_texts_are_not() {
    let long = format!("-ERR_{}", "x".repeat(200));
    assert_rewritten(
        &[
            ("-MOVED_7_10.0.0.1:3", "-MOVED_7_gate:30"),
            ("-ASK_7_::1:3", "-ASK_7_gate:30"),
            ("-ASK_7_:3", "-ASK_7_gate:30"),
            ("-MOVED_7_?:3_script:_x", "-MOVED_7_gate:30_script:_x"),
            ("-REDIRECT_a.test:3", "-REDIRECT_gate:30"),
            ("-MOVED_7_[::1]:2", "-no_[::1]:2"),
            ("-MOVED_7_a:1", ""),
            ("-MOVED_away", ""),
            (&long, ""),
            ("+MOVED_7_a:3", ""),
            ("[ MOVED_7_a:3 x\r\n-MOVED_7_a:3\r\n ]", ""),
            (
                "[ [ -ASK_1_a:3 ] -ERR -ASK_1_a:2 :1 { a -ASK_1_a:4 } ]",
                "[ [ -ASK_1_gate:30 ] -ERR -no_a:2 :1 { a -ASK_1_gate:40 } ]",
            ),
        ]
        .map(|(reply, wanted)| (AwaitedReply::Other, reply, wanted)),
    );
}

#[test]
fn a_replica_without_a_route_is_left_out_and_a_primary_is_an_error() {
    let [slots, shards, nodes] = [
        AddressListing::Slots,
        AddressListing::Shards,
        AddressListing::Nodes,
    ]
    .map(AwaitedReply::Listing);
    assert_rewritten(&[
        (
            slots,
            "[ [ :0 :5 [ nil :3 id { ip a hostname b zone c } ] [ a :2 id [ ] ] [ a :1 ] ] ]",
            "[ [ :0 :5 [ gate :30 id { ip gate hostname gate zone c } ] [ a :1 ] ] ]",
        ),
        (slots, "[ [ :0 :5 [ a :2 ] [ a :3 ] ] ]", "-no_a:2"),
        (slots, "[ [ :0 :5 a:3 ] ]", "-unreadable"),
        (slots, "-ERR_This_instance_has_cluster_support_disabled", ""),
        (
            shards,
            "[ { slots [ :0 :5 ] nodes [ { port :2 ip a role master health fail } { port :3 tls-port :4 ip a endpoint ? \
             hostname '' role master } { tls-port :9 ip a hostname b } ] } { slots [ ] nodes [ { port :2 role master } ] } ]",
            "[ { slots [ :0 :5 ] nodes [ { port :30 ip gate endpoint gate hostname '' role master } \
             { tls-port :90 ip gate hostname gate port :90 } ] } ]",
        ),
        (
            shards,
            "[ [ slots [ :0 :5 ] nodes [ [ port :2 ip a role master ] ] ] ]",
            "-no_a:2",
        ),
        (
            nodes,
            "=i_::1:3@13,b,tls-port=4,shard-id=s_myself,master_x_0_0_0_connected_0-5\nj_a:2@12_slave_i_0_0_0_connected\n\
             k_:0@0_noaddr_x\nl_a:4_master\n",
            "=i_gate:30@13,gate,shard-id=s_myself,master_x_0_0_0_connected_0-5\nk_:0@0_noaddr_x\nl_gate:40_master\n",
        ),
        (nodes, "i_a:2@12_master_x_0_0_0_connected_7\n", "-no_a:2"),
        (
            nodes,
            "[ i_a:2@12_slave j_a:3@13,_slave ]",
            "[ j_gate:30@13,_slave ]",
        ),
    ]);
}

#[test]
fn role_and_info_keep_all_entries() {
    let role = AwaitedReply::Listing(AddressListing::Role);
    assert_rewritten(&[
        (
            role,
            "[ master :7 [ [ a 3 7 ] [ a 2 7 ] ] ]",
            "[ master :7 [ [ gate 30 7 ] [ no-listener.invalid 0 7 ] ] ]",
        ),
        (
            role,
            "[ slave a :3 connected :7 ]",
            "[ slave gate :30 connected :7 ]",
        ),
        (role, "[ sentinel [ a ] ]", ""),
    ]);
    let bulk = |text: &str| format!("${}\r\n{text}\r\n", text.len()).into_bytes();
    let info = "# Replication\r\nmaster_host:::1\r\nmaster_port:3\r\nslave0:ip=a,port=2,lag=0\r\nslave_priority:3\r\n\
                master0:name=m,address=a:4,slaves=1\r\n";
    let wanted = "# Replication\r\nmaster_host:gate\r\nmaster_port:30\r\nslave0:ip=no-listener.invalid,port=0,lag=0\r\n\
                  slave_priority:3\r\nmaster0:name=m,address=gate:40,slaves=1\r\n";
    assert_eq!(
        rewrite(AddressListing::Info, &bulk(info), &mut route),
        Ok(bulk(wanted))
    );
}

#[test]
fn only_the_queued_listing_is_rewritten_in_the_reply_to_exec() {
    let role = AwaitedReply::Listing(AddressListing::Role);
    let other = AwaitedReply::Other;
    assert_rewritten(&[
        (AwaitedReply::Multi, "+OK", ""),
        (other, "+QUEUED", ""),
        (AwaitedReply::Multi, "-ERR_nested", ""),
        (role, ">( message a b )", ""),
        (role, "+QUEUED", ""),
        (other, "+QUEUED", ""),
        (
            AwaitedReply::Exec,
            "[ [ slave a :3 ] >( slave a :3 ) [ slave a :3 ] [ slave a :3 ] ]",
            "[ [ slave a :3 ] >( slave a :3 ) [ slave gate :30 ] [ slave a :3 ] ]",
        ),
        (other, "[ :1 [ slave a :3 ] ]", ""),
        (AwaitedReply::Multi, "+OK", ""),
        (other, "+QUEUED", ""),
        (other, "+QUEUED", ""),
        (AwaitedReply::Exec, "[ :1 [ slave a :3 ] ]", ""),
    ]);
}
