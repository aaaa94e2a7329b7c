//! What `check` says about these keys.

/// The problems of a listener with one rule, or else its warnings.
fn said(listener: &str, rule: &str) -> String {
    let text = format!(
        "x-t: &t {{ token: {{ header: T }} }}\nlisteners:\n  - {{ name: a, bind: '127.0.0.1:1', \
         upstream: {{ url: 'http://127.0.0.1:2' }}, {listener} rules: [{{ name: r, <<: *t, {rule} }}] }}\n"
    );
    match fencegate::internals::protocols::parse("a.yaml", &text, &|_| None) {
        Ok((_, warnings)) => {
            String::from_iter(warnings.iter().map(|one| format!("warning: {}\n", one.message)))
        }
        Err(problems) => problems.to_string(),
    }
}

#[test]
fn a_mistake_is_refused_with_its_hint() {
    let path = |path: &str, resource: &str| format!("match: {{ path: '{path}' }}, resource: '{resource}'");
    let capture = |keys: &str| format!("match: {{ path: /a }}, resource: 'o/{{id}}', captures: {{ {keys} }}");
    for (listener, rule, wanted) in [
        ("", path("/{id:long}", "o"), "the types are int and uuid"),
        ("", path("/{key:guid}", "o"), "as in {key:uuid}"),
        ("", path("/{*id:int}", "o"), "can't have a type"),
        ("", path("/{id:int}", "o/{id:int}"), "here, write {id}"),
        ("", path("/a", "o/{id}"), "under the rule's key captures"),
        (
            "",
            capture("id: { type: int }"),
            "add json, xml, form, query or header",
        ),
        ("", capture("id: { json: id }"), "begins with $"),
        ("", capture("id: { jsn: $.id, form: id }"), "json"),
        ("", capture("id: $.id"), "must be a"),
        ("", capture("id: { json: $.id, type: number }"), "uuid"),
        (
            "",
            capture("id: { form: id }, other: { form: b }"),
            "no resource of the rule has this capture",
        ),
        (
            "",
            capture("id: { form: id }").replace("/a", "'/{id}'"),
            "the path has a capture of this name",
        ),
        (
            "",
            "match: { json: { $.a: b }, xml: { //a: b } }, resource: o".into(),
            "no body is both",
        ),
        (
            "limits: { max_body_bytes: 1GiB },",
            capture("id: { form: id }"),
            "max_buffered_body_bytes",
        ),
        (
            "s3: {}, encoded_slashes: keep,",
            path("/a", "o"),
            "not for a listener with the key s3",
        ),
        (
            "s3: {}, method_override: allow,",
            path("/a", "o"),
            "not for a listener with the key s3",
        ),
        (
            "s3: {},",
            capture("id: { form: id }"),
            "not for a listener with the key s3",
        ),
        (
            "s3: {},",
            path("/b/{id:int}", "o/{id}"),
            "S3 takes 7 and 007 for two keys",
        ),
    ] {
        let said = said(listener, &rule);
        assert!(
            said.contains(wanted) && !said.starts_with("warning") && said.lines().count() == 1,
            "{rule}: {said}"
        );
    }
}

#[test]
fn check_warns_where_a_get_that_writes_could_still_pass_as_a_read() {
    let page = |methods: &str| format!("match: {{ path: /a }}, resource: o, safe_methods: {methods}");
    let deny = "unmatched: { reads: deny },";
    let behind = format!(
        "match: {{ path: /a, methods: [POST] }}, resource: o }}, {{ name: s, <<: *t, {}",
        page("[]")
    );
    for (listener, rule, wanted) in [
        ("", page("[]"), "unmatched: { reads: deny }"),
        (deny, page("[]"), ""),
        ("", page("[]").replace("path: /a", ""), ""),
        ("", "match: { path: '/{id:int}' }, resource: 'o/{id}'".into(), ""),
        ("safe_methods: [],", page("[]"), ""),
        ("", page("[get, HEAD, POST]"), ""),
        (deny, page("[HEAD]"), "remove HEAD"),
        (deny, behind, "takes each GET here first"),
    ] {
        let said = said(listener, &rule);
        assert!(
            said.contains(wanted) && said.is_empty() == wanted.is_empty(),
            "{rule}: {said}"
        );
    }
}
