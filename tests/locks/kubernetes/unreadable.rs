//! A Lease that can't be read stops no other. A real API server stores no such Lease, so this one is imitated.

use std::io::{Read, Write};

use serde_json::{Value, json};

use crate::harness::gate::{RawBackend, Setup, ask, fences, read_head, start_with, wait_until};

fn lease(name: &str, version: u64, spec: &Value) -> Value {
    json!({ "metadata": { "name": name, "uid": name, "resourceVersion": version.to_string() }, "spec": spec })
}

/// `job-docs` is given up at version 9, as only the watch shows. `job-odd` is unreadable in the list and in the watch.
fn answer(target: &str) -> String {
    let odd = |version| lease("job-odd", version, &json!({ "holderIdentity": ["a"] }));
    let mut docs = lease(
        "job-docs",
        5,
        &json!({ "holderIdentity": "a", "renewTime": null }),
    );
    docs["metadata"]["annotations"] = json!({ "fencegate/token": "5 a" });
    let list = |items| json!({ "kind": "LeaseList", "metadata": { "resourceVersion": "9" }, "items": items });
    match target {
        _ if target.contains("watch=true") => [odd(8), lease("job-docs", 9, &Value::Null)]
            .map(|lease| format!("{}\n", json!({ "type": "MODIFIED", "object": lease })))
            .concat(),
        _ if target.contains("fieldSelector") => list(Value::Null).to_string(),
        _ if target.ends_with("docs") => docs.to_string(),
        _ if target.ends_with("odd") => odd(6).to_string(),
        _ => list(json!([odd(6), docs])).to_string(),
    }
}

#[test]
fn an_unreadable_lease_confirms_no_token_and_stops_no_other_lease() {
    let (release, released) = std::sync::mpsc::channel::<()>();
    let released = std::sync::Mutex::new(released);
    let server = RawBackend::start(move |_, mut reader, mut writer| {
        while let Ok(Some(request)) = read_head(&mut reader) {
            let body = answer(&request.target);
            if request.target.contains("watch=true") {
                let _gate_has_left = writer.write_all(b"HTTP/1.1 200 OK\r\n\r\n");
                let _sender_is_dropped = released.lock().unwrap().recv();
                let _gate_has_left = writer
                    .write_all(body.as_bytes())
                    .and_then(|()| reader.read(&mut [0]));
                return;
            }
            let _gate_has_left = write!(
                writer,
                "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            );
        }
    });
    let config = tempfile::NamedTempFile::new().unwrap();
    let text = format!(
        "clusters: [{{name: a, cluster: {{server: 'http://127.0.0.1:{}'}}}}]\n\
         contexts: [{{name: a, context: {{cluster: a}}}}]\ncurrent-context: a\n",
        server.port
    );
    std::fs::write(&config, text).unwrap();
    let (_stub, gate) = start_with(Setup::default().top(&format!(
        "locks: [{{ name: jobs, url: 'kubernetes://default?kubeconfig={}', lock: 'job-{{bucket}}', \
         resource: 'bucket/{{bucket}}', confirm: true }}]",
        config.path().display()
    )));
    let write = |path: &str, token: u64| gate.send(ask("PUT", path).token(token).body("text"));
    write("/odd/a", 6).assert_status(503, "store-unavailable");
    gate.wait_for_log("job-odd");
    write("/docs/a", 5).assert_ok();
    drop(release);
    wait_until("the watch", || fences(&gate)[0]["highest"] == "9");
}
