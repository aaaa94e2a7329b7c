"""The gates whose rules `record.py` records: they use each key that a gate saves or declares to other gates.

A snapshot has its own copy of all this, so add what a new release can do.
"""

HEADER = {"header": "Fencing-Token"}
CONNECTION = {"connection": True}
OPTION = {"startup_option": "fencegate.token"}
ATTRIBUTE = {"connection_attribute": "fencing_token"}


def listener(name, protocol, server, rules, **more):
    url = f"{'http' if protocol == 'http' else 'tcp'}://127.0.0.1:${{{server}}}"
    named = [{"name": f"{name}-{number}", **one} for number, one in enumerate(rules)]
    return {"name": name, "protocol": protocol, "upstream": {"url": url, **more.pop("upstream", {})}, "rules": named, **more}


def rule(match, resource, token=HEADER, **more):
    """A text as `match` is a path."""
    return {"match": {"path": match} if isinstance(match, str) else match, "resource": resource, "token": token, **more}


def two_places(resource, path_from):
    return [{"resource": resource, "token": HEADER}, {"resource": resource, "token": HEADER, "path_from": path_from}]


HTTP = [
    {"match": {"path": "/orders/{id:int}/seen", "methods": ["POST"]}, "action": "pass"},
    {"match": {"path": "/admin/{*rest}"}, "action": "deny"},
    rule("/orders/{id:int}/{*rest}", "order/{id}", {**HEADER, "max_step": 1000}),
    rule("/users/{id:uuid}", "user/{id}", {"header": ["Fencing-Token", "X-Epoch"]}, forget_after="1h"),
    rule("/pages/{id}", "page/{id}", {"query": "t"}, safe_methods=[]),
    rule("/search/{index}", "index/{index}", {"cookie": "t", "format": "hex"}, safe_methods=["POST", "GET"]),
    rule("/files/{name}.csv", "file/{name}", {"header": "X-Lock", "pattern": r"t=(\d+)$"}, fold_case=True),
    rule("/terms/{id}", "term/{id}", {**HEADER, "format": "pair"}, missing="pass_until_fenced", reads="ignore"),
    rule("/watched/{id}", "watched/{id}", mode="observe"),
    rule({"path": "/refunds", "json": {"$.kind": "re*"}}, "refund/{id}", captures={"id": {"json": ["$.id", "$.all[*]"], "type": "int"}}),
    rule({"path": "/soap", "xml": {"//Kind": "pay"}}, "soap/{id}", captures={"id": {"xml": "//Id"}}),
    rule({"path": "/form", "form": {"do": "save"}}, "form/{id}", captures={"id": {"form": "id", "type": "int"}}),
    rule("/mixed", "mixed/{a}/{b}", captures={"a": {"query": "a"}, "b": {"header": "X-B"}}),
    rule({"host": "*.test", "methods": ["PUT"], "headers": {"X-Kind": "o*"}, "query": {"part": "*"}}, "site/{host}/{header.X-Kind}/{query.part}"),
    {"match": {"path": "/dav/{share}/{*rest}", "methods": ["MOVE"]}, "fences": two_places("share/{share}", {"header": "Destination"})},
    {"match": {"path": "/v1/{dir}/{*rest}"}, "fences": two_places("dir/{dir}", {"query": "to", "prefix": "/v1"})},
]
REDIS = [
    {"match": {"keys": "cart:*", "commands": ["EXPIRE"]}, "action": "pass"},
    {"match": {"commands": ["FLUSHALL", "CONFIG SET"]}, "action": "deny"},
    {"match": {"undeclared_keys": True}, "action": "deny"},
    rule({"keys": "cart:{id}*"}, "cart/{id}", CONNECTION, fold_case=True),
    rule({"keys": "tag:{{{id}}}*"}, "tag/{id}", CONNECTION),
    rule({"keys": "pool:{id}"}, "pool/{id}", CONNECTION, scope="transaction"),
    rule({"keys": "seen:*"}, "seen", CONNECTION, mode="observe"),
    {
        "match": {"keys": "shard:{n}:*"},
        "fences": [
            {"resource": "shard/{n}", "token": {**CONNECTION, "pattern": r"shard-(\d+)"}},
            {"resource": "leader", "token": {**CONNECTION, "pattern": r"leader-(\d+)"}},
        ],
    },
]
POSTGRES = [
    {"match": {"database": ["template0", "template1"]}, "action": "deny"},
    rule({"user": "named"}, "named/{user}", {"application_name": True, "pattern": r"t-(\d+)"}),
    rule({"database": "a*"}, "pg/{database}", OPTION),
]
MYSQL = [
    rule({"user": "job"}, "mysql/{database}", {"user": True, "pattern": r"\+(\d+)$", "strip": True}, fold_case=True),
    rule({"database": "other"}, "other", ATTRIBUTE),
]
CONFIG = {
    "locks": [{"name": "users", "lock": "users/{id}", "resource": "user/{id}", "required": True}],
    "listeners": [
        listener("http", "http", "HTTP", HTTP),
        listener("lax", "http", "HTTP", [rule("/{name}", "package/{name}")], encoded_slashes="keep", method_override="allow"),
        listener("trial", "http", "HTTP", [rule("/{id}", "trial/{id}")], mode="observe", safe_methods=["GET"]),
        listener("s3", "http", "HTTP", [rule("/lake/{table}/{*key}", "table/{table}")], s3={"domains": ["store.test"]}),
        listener("redis", "redis", "REDIS", REDIS),
        listener("postgres", "postgres", "POSTGRES", POSTGRES),
        listener("mysql", "mysql", "MARIADB", MYSQL),
        listener("tcp", "tcp", "HTTP", [{"resource": "whole", "token": {"preface": True}}]),
        listener("tcp-trial", "tcp", "HTTP", [{"resource": "tried", "token": {"preface": True}}], mode="observe"),
    ],
}


def curl(target, more="", method="PUT", token="-H Fencing-Token:$TOKEN"):
    return f'curl -fsS -X {method} "http://127.0.0.1:$PORT{target}" {token} {more}'.strip()


def redis(command, name="fencing-token=$TOKEN"):
    return f"printf '%s\\n' 'CLIENT SETNAME '{name} '{command}' | redis-cli -p $PORT | sed -n 2p | grep -v FENCED"


def psql(database, more=""):
    return f"PGOPTIONS=\"-c fencegate.token=$TOKEN{more}\" psql -X -p $PORT -U job {database} -c 'SELECT 1'"


def tcp(resource):
    return rf"exec 3<>/dev/tcp/127.0.0.1/$PORT; printf 'FENCE {resource} %s\nGET / HTTP/1.1\r\n\r\n' $TOKEN >&3; grep -m1 200 <&3"


MARIADB = "mariadb --no-defaults -h 127.0.0.1 -P $PORT -u job+$TOKEN app -e 'SELECT 1'"
# For each listener, scripts that send `$TOKEN` to `$PORT`. They fail if the gate refuses the token.
FENCED = {
    "http": [
        curl("/orders/007/state"),
        curl("/users/0E984725-C51C-4BF4-9960-E1C80E27ABA0", "-H Fencing-Lock:users/0e984725-c51c-4bf4-9960-e1c80e27aba0"),
        curl("/pages/1?t=$TOKEN", method="GET", token=""),
        curl("/search/a", token="-b t=$TOKEN"),
        curl("/files/Report.csv", token="-H X-Lock:t=$TOKEN"),
        curl("/terms/1", token="-H Fencing-Token:1.$TOKEN"),
        curl("/refunds", """-H Content-Type:application/json -d '{"kind": "refund", "all": ["08", 9]}'"""),
        curl("/soap", "-H Content-Type:text/xml -d '<a><Kind>pay</Kind><Id>x</Id></a>'"),
        curl("/form", "-d 'do=save&id=03'"),
        curl("/mixed?a=1", "-H X-B:2"),
        curl("/?part=1", "-H Host:a.test -H X-Kind:object"),
        curl("/dav/a/x", "-H Destination:/dav/b/x", "MOVE"),
        curl("/v1/a/x?to=/b/x"),
    ],
    "lax": [curl("/scope%2Fname"), curl("/other", "-H X-HTTP-Method-Override:PUT", "POST")],
    "s3": [curl("/lake/raw/a"), curl("/old/a", "-H Host:lake.store.test")],
    "redis": [redis("SET cart:A x"), redis("SET tag:{07} x"), redis("SET shard:1:a x", "shard-$TOKEN,leader-$TOKEN")],
    "postgres": [psql("app")],
    "mysql": [MARIADB],
    "tcp": [tcp("whole")],
}
# These pass with any token.
UNFENCED = {
    "http": [curl("/orders/7/seen", method="POST"), curl("/watched/1")],
    "trial": [curl("/1")],
    "redis": [redis("EXPIRE cart:A 100"), redis("SET seen:1 x")],
    "tcp-trial": [tcp("tried")],
}
# A client could name any resource of the gate above, which has several modes and formats. So such rules need another gate.
POOL = {"scope": "transaction", "missing": "pass"}
NAMED_BY_CLIENTS = [
    listener("http", "http", "HTTP", [rule("/orders/{id}", "order/{id}")]),
    listener(
        "postgres",
        "postgres",
        "POSTGRES",
        [
            rule({"user": "pool"}, {"startup_option": "fencegate.resource"}, OPTION, **POOL),
            rule({"database": "postgres"}, {"startup_option": "fencegate.resource"}, OPTION),
            POSTGRES[-1],
        ],
    ),
    listener("mysql", "mysql", "MARIADB", [rule({"user": "pool"}, {"connection_attribute": "fencing_resource"}, ATTRIBUTE, **POOL), MYSQL[0]]),
    listener("tcp", "tcp", "HTTP", [{"resource": {"preface": True}, "token": {"preface": True}}]),
    listener(
        "tlv",
        "tcp",
        "HTTP",
        [{"fences": [{"resource": {"proxy_tlv": "0xE0"}, "token": {"proxy_tlv": 225}}, {"resource": "all", "token": {"proxy_tlv": 226}}]}],
    ),
]
GATES = {
    "named-by-rules": {"config": CONFIG, "fenced": FENCED, "unfenced": UNFENCED},
    "named-by-clients": {
        "config": {"listeners": NAMED_BY_CLIENTS},
        "fenced": {
            "http": [curl("/orders/7")],
            "postgres": [psql("postgres", " -c fencegate.resource=mine"), psql("app")],
            "mysql": [MARIADB],
            "tcp": [tcp("session/1")],
        },
        "unfenced": {},
    },
}
# A gate that records sessions and the newest primary. No wait ends by time during a test.
PATIENT = {"settle_after": "10m"}
TWO_SERVERS = {"url": "tcp://127.0.0.1:${POSTGRES},127.0.0.1:${ABSENT}", "username": "job"}
WITH_SESSIONS = [
    listener("redis", "redis", "REDIS", [rule({"keys": "*"}, "redis", CONNECTION)], upstream=PATIENT),
    listener("postgres", "postgres", "POSTGRES", [rule({"user": "job"}, "pg/{database}", OPTION)], upstream=PATIENT | TWO_SERVERS),
    listener("mysql", "mysql", "MARIADB", [MYSQL[0]], upstream=PATIENT),
]
SESSIONS = {
    "config": {"listeners": WITH_SESSIONS},
    # The work of a session in the database `linked` could reach another server, so its record has format 2.
    "postgres": "CREATE DATABASE linked;\n\\connect linked\nCREATE EXTENSION dblink;\n",
    # Each script reads statements from its input.
    "holders": [
        ["redis", "(echo CLIENT SETNAME fencing-token=$TOKEN; echo SET a b; cat) | redis-cli -p $PORT"],
        ["postgres", psql("app") + " -f -"],
        ["postgres", psql("linked") + " -f -"],
        ["mysql", "(echo 'SELECT 1;'; cat) | " + MARIADB.partition(" -e")[0]],
    ],
}
