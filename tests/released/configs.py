"""The configurations of the tour. A snapshot's facts depend on them: add names, and change none that is here."""

HEADER = {"header": "Fencing-Token"}
PREFACE = {"preface": True}


def listener(name, protocol, port, rules, **more):
    url = f"{'http' if protocol == 'http' else 'tcp'}://127.0.0.1:{port}"
    upstream = {"url": url, **more.pop("upstream", {})}
    return {"name": name, "protocol": protocol, "upstream": upstream, "rules": rules, **more}


def http_rule(name, token=HEADER, **more):
    return {"name": name, "match": {"path": f"/{name}/{{key}}"}, "resource": f"{name}/{{key}}", "token": token, **more}


def redis_rule(name, **more):
    return {"name": name, "match": {"keys": f"{name}:*"}, "resource": name, "token": {"connection": True}, **more}


def tcp_rule(name, **more):
    return {"name": name, "resource": name, "token": PREFACE, **more}


def first_protocols(backend, redis, nobody):
    """Listeners that leave most keys to their defaults."""
    rules = [
        http_rule("http"),
        http_rule("http-observed", mode="observe"),
        http_rule("open", missing="pass"),
        http_rule("step", {**HEADER, "max_step": 10}),
        http_rule("far", allow={"cidr": ["10.0.0.0/8"]}),
        http_rule("hasty", drain_timeout="50ms"),
        {"name": "denied", "match": {"path": "/denied"}, "action": "deny"},
    ]
    denied = {"name": "denied", "match": {"commands": ["FLUSHALL"]}, "action": "deny"}
    return [
        # Its lost answers must stay in doubt until the tour ends.
        listener("http", "http", backend, rules, upstream={"settle_after": "600s"}),
        listener("s3", "http", backend, [http_rule("s3")], errors="s3"),
        listener("down", "http", nobody, [http_rule("down")]),
        listener("redis", "redis", redis, [redis_rule("redis"), redis_rule("redis-observed", mode="observe"), denied]),
        listener("tcp", "tcp", backend, [tcp_rule("tcp")]),
        listener("tcp-observed", "tcp", backend, [tcp_rule("tcp-observed", mode="observe")]),
    ]


def databases(postgres, mysql):
    def rules(name, token):
        return [{"name": name, "resource": name, "token": token}]

    return [
        listener("postgres", "postgres", postgres, rules("postgres", {"startup_option": "fencegate.token"})),
        listener("mysql", "mysql", mysql, rules("mysql", {"connection_attribute": "fencing_token"})),
    ]


def many_keys(backend, redis, etcd):
    """A configuration that sets the optional keys, some of them in more than one spelling."""
    pair = {"cert_file": "cert.pem", "key_file": "key.pem"}
    conditions = {"host": "a.test", "methods": ["PUT"], "headers": {"X-Kind": "o*"}, "query": {"part": ""}}
    fences = [
        {"resource": "two/{key}", "token": {"header": ["A", "B"], "pattern": r"t=(\d+)"}},
        {"resource": "two/{key}", "path_from": {"header": "Destination"}, "token": {"cookie": "c"}},
    ]
    rules = [
        http_rule("one", {"query": "t"}, match={"path": "/one/{key}", **conditions}, drain_timeout="2m"),
        {"name": "two", "match": {"path": "/two/{key}"}, "fences": fences, "allow": {"client_cert": "CN=a"}},
        http_rule("no-path", resource="no-path", match={"methods": ["DELETE"]}),
        http_rule("list", {"header": ["A"]}, allow={"cidr": ["10.0.0.1"]}),
    ]
    tls = {**pair, "client_ca_file": "cert.pem"}
    to_store = {"url": f"https://127.0.0.1:{backend}", "tls": {"ca_file": "cert.pem"}}
    login = {"username": "gate", "password_file": "secret"}
    tlv = tcp_rule("tlv", resource={"proxy_tlv": "0xE0"}, token={"proxy_tlv": 225}, allow={"cidr": ["127.0.0.0/8"]})
    return {
        "store": {"kind": "etcd", "endpoints": [f"http://127.0.0.1:{etcd}"]},
        "admin": {"token_file": "secret"},
        "listeners": [
            listener("tls", "http", backend, rules, tls=tls, upstream=to_store, limits={"max_header_bytes": 4096}),
            listener("plain", "http", backend, [http_rule("plain")]),
            {"name": "no-rules", "upstream": {"url": f"https://127.0.0.1:{backend}"}},
            listener("password", "redis", redis, [redis_rule("password")], upstream={"password_file": "secret"}),
            listener("login", "redis", redis, [redis_rule("login")], tls=pair, upstream=login),
            listener("tlv", "tcp", backend, [tlv]),
            listener("preface", "tcp", backend, [tcp_rule("preface", resource=PREFACE)]),
        ],
    }
