"""What happens to a job under `hold --strict`, and its exit code.

A step in capitals is a method of `Scene`, and any other one is the job's. `&` doesn't wait for the job. In HTTP and Redis,
`a/` and `b/` are two resources, and no rule has `z/`. `#` becomes a text that only this job has.
"""

# In place of an exit code: 76 under `--exact`, and otherwise 0 with a warning.
ONLY_EXACT = -1
ALL = "http redis postgres mysql tcp"
READABLE = "http redis postgres mysql"
KEYED = "http redis"
TRANSACTIONS = "redis postgres mysql"
SQL = "postgres mysql"
FIRST = "connect; write a/#1"
SECOND = "connect; write a/#2"
READ = "connect; read a/0"
IS_READY = "sh pg_isready -h 127.0.0.1 -p $PORT -U job -d postgres"
PSQL = "sh psql -h 127.0.0.1 -p $PORT -U job postgres -c"
MARIADB = "-h 127.0.0.1 -P $PORT -u job"
CURL = "sh curl -sf --retry 99 --retry-all-errors --retry-delay 1 -H Expect:100-continue -T /etc/passwd 127.0.0.1:$PORT/a/#1"
REDIS_PY = """sh python3 -c "__import__('redis').Redis('127.0.0.1', $PORT, client_name='job')"""
# A health check and a write. Both give up if their login fails.
COMMANDS = {
    "postgres": (f"{PSQL} 'SELECT 1'", f"{PSQL} \"INSERT INTO t VALUES ('a/#1')\""),
    "mysql": (f"sh mariadb-admin {MARIADB} ping", f"sh mariadb {MARIADB} app -e \"INSERT INTO t VALUES ('a/#1')\""),
    "redis": (f'{REDIS_PY}.ping()"', f"{REDIS_PY}.set('a:#1', 1)\""),
}
WITH_TIMEOUT = {
    "postgres": ("psql", "PGCONNECT_TIMEOUT=4 psql"),
    "mysql": ("mariadb", "mariadb --connect-timeout=4"),
    "redis": ("$PORT", "$PORT, socket_timeout=4"),
}
# These use the extended protocol.
BIND = """sh python3 -c "__import__('psycopg').connect('host=127.0.0.1 port=$PORT user=job dbname=postgres', autocommit=True).execute("""
BOUND_WRITE = BIND + "'INSERT INTO t VALUES (%s)', ['a/#2'], prepare=True)\""
BOUND_READ = BIND + "'SELECT %s', [1], prepare=True)\""

# The code is 0 exactly if the store has each name with a `#`.
COMPARED = [
    ("healthy", ALL, 0, f"{FIRST}; err; {SECOND}"),
    ("only reads", ALL, 0, READ),
    ("the store is down", ALL, 76, f"{FIRST}; KILL_STORE; {SECOND}"),
    ("the store is down for curl", "http", 76, "KILL_STORE; sh curl -sT /etc/passwd 127.0.0.1:$PORT/a/#1"),
    ("the store is down for redis-cli", "redis tcp", 76, "KILL_STORE; sh redis-cli -p $PORT SET a:#1 1"),
    ("the store comes back", ALL, 0, f"KILL_STORE; {FIRST}; START_STORE; {FIRST}"),
    ("the store dies in a write", ALL, 76, f"{FIRST}; FREEZE_STORE; &write a/#2; KILL_STORE"),
    ("the store dies between two writes", ALL, 76, f"{FIRST}; KILL_STORE; write a/#2"),
    ("the store dies after the work", ALL, 0, f"{FIRST}; KILL_STORE"),
    ("the store dies with a write that it has read", "tcp", 76, f"{FIRST}; send CLIENT PAUSE 99000 WRITE; &write a/#2; KILL_STORE"),
    ("the store is too slow", KEYED, 76, f"IMPATIENT; {FIRST}; FREEZE_STORE; write a/#2; KILL_STORE"),
    ("a read fails", READABLE, 0, f"{FIRST}; KILL_GATE; read a/0"),
    ("a read finds no gate", "http", 0, f"{FIRST}; KILL_GATE; {READ}"),
    ("a read finds no gate", "redis", 0, f"{FIRST}; KILL_GATE; sh redis-cli -p $PORT GET a:0"),
    ("the gate comes back", KEYED, ONLY_EXACT, f"KILL_GATE; connect; write a/#0; START_GATE; {FIRST}"),
    ("the gate is down", ALL, 76, f"{FIRST}; KILL_GATE; {SECOND}"),
    ("a read repeats no write", READABLE, 76, f"KILL_GATE; {FIRST}; START_GATE; {READ}"),
    ("the gate dies in a write", ALL, 76, f"{FIRST}; FREEZE_GATE; &write a/#2; KILL_GATE"),
    ("the gate stays frozen", "tcp", 76, f"{FIRST}; FREEZE_GATE; post a/#2"),
    ("the gate stays frozen", "mysql", 76, f"{READ}; FREEZE_GATE; {COMMANDS['mysql'][1].replace(*WITH_TIMEOUT['mysql'])}"),
    ("the cause is named", "mysql", 76, f"KILL_STORE; {FIRST}; SAYS its store is down"),
    ("the gate dies between two writes", ALL, 76, f"{FIRST}; KILL_GATE; write a/#2"),
    ("a lost write is repeated", ALL, 0, f"{FIRST}; FREEZE_GATE; &write a/#2; START_GATE; {SECOND}"),
    ("the gate dies before its first answer", ALL, 0, f"FREEZE_GATE; &connect; &write a/#1; START_GATE; {FIRST}"),
    ("another write repeats no lost one", READABLE, 76, f"{READ}; FREEZE_GATE; &write a/#1; START_GATE; {SECOND}"),
    ("draining", ALL, 76, f"{FIRST}; CRASH 50ms; {SECOND}"),
    ("draining, and repeated", ALL, 0, f"CRASH 50ms; {FIRST}; START_GATE; {FIRST}"),
    ("draining, and another name", KEYED, ONLY_EXACT, f"CRASH 50ms; {FIRST}; START_GATE; {SECOND}"),
    ("draining at the login, and another name", SQL, 0, f"CRASH 50ms; connect; write a/try; START_GATE; {SECOND}"),
    ("draining, and another resource", KEYED, 76, f"CRASH 50ms; {FIRST}; START_GATE; connect; write b/#2"),
    ("draining, and an error", READABLE, 76, f"CRASH 50ms; {FIRST}; START_GATE; connect; err"),
    ("a wait is explained", ALL, 76, "CRASH 99s; &connect; &write a/#1; SAYS after the gate's crash; KILL_GATE"),
    ("a slow store is no wait", READABLE, 0, f"{FIRST}; FREEZE_STORE; &write a/#2; STAYS_SILENT"),
    ("a drain is explained", "http", 76, "OLDER_WRITE; connect; &write a/#1; SAYS until older writes have settled; KILL_GATE; KILL_STORE"),
    ("overloaded", ALL, 76, f"{FIRST}; OVERLOAD; {SECOND}"),
    ("stale", ALL, 76, f"{FIRST}; OTHER_HOLDER 999; {SECOND}"),
    ("no rule for a name", KEYED, 76, f"{FIRST}; write z/#3; {SECOND}"),
    ("no rule for a user", "postgres mysql", 76, f"connect other; write a/#1; {SECOND}"),
    ("a wrong login", KEYED, 76, "LOGINS; connect other; write a/#1; connect job; write a/#2"),
    ("a reader", KEYED, 76, "LOGINS; connect reader; read a/0; write a/#1"),
    ("a challenge", "http", 0, "LOGINS; sh curl -s --anyauth -u job:secret -T /etc/passwd 127.0.0.1:$PORT/a/#1"),
    ("HTTP/2", "http", 76, f"{FIRST}; sh curl -s --http2-prior-knowledge -X PUT -d 1 127.0.0.1:$PORT/z/#2"),
    ("a folder that exists", "http", 0, f"connect; send MKCOL /a; {FIRST}"),
    ("a new folder", "http", 76, f"connect; send MKCOL /z/#2/; {FIRST}"),
    ("a library's probe", "redis", 0, f"{FIRST}; send CONFIG SET notify-keyspace-events Ex; tell BLPOP a:list 0"),
    ("a pipeline", "redis", 76, f"{FIRST}; post a/#2; post z/#3; post a/#4"),
    ("no replies", "redis", 0, f"{FIRST}; tell CLIENT REPLY OFF; post a/#2"),
    ("no replies, and no rule", "redis", 76, f"{FIRST}; tell CLIENT REPLY OFF; post z/#2"),
    ("a transaction without a rule", "redis", 76, f"{FIRST}; begin; write z/#2; write a/#3; commit"),
    ("a transaction is cut", TRANSACTIONS, 76, f"{FIRST}; begin; write a/#2; KILL_GATE; commit"),
    ("a transaction is repeated", TRANSACTIONS, 0, "connect; begin; write a/#1; START_GATE; commit; connect; begin; write a/#1; commit"),
    ("a rollback repeats nothing", TRANSACTIONS, 76, f"KILL_GATE; {FIRST}; START_GATE; connect; begin; write a/#1; rollback"),
    ("the job gives a transaction up", TRANSACTIONS, 0, f"{FIRST}; begin; write a/try; connect"),
    ("a prepared write repeats", "postgres", 0, f"KILL_GATE; {BOUND_WRITE}; START_GATE; {BOUND_WRITE}"),
    ("a prepared read doesn't", "postgres", 76, f"KILL_GATE; {SECOND}; START_GATE; {BOUND_READ}"),
    ("the job waits for the gate", "postgres", 0, f"KILL_GATE; {IS_READY}; START_GATE; {READ}"),
    ("a reader waits for the store", READABLE, 0, f"KILL_STORE; connect; START_STORE; {READ}"),
    # A session repeats only one that has failed already, so the job must wait for that.
    ("a reader waits for the store", "tcp", 0, f"KILL_STORE; {READ}; START_STORE; {READ}"),
    ("one of two gates is down", "postgres mysql", 0, f"TWO_GATES; {FIRST}; {READ}"),
    ("a leader", ALL, 0, f"FOLLOW; {FIRST}"),
    ("a leader's write is refused", ALL, 76, f"FOLLOW; {FIRST}; CRASH 50ms; {SECOND}"),
]
for protocol, (check, write) in COMMANDS.items():
    impatient = write.replace(*WITH_TIMEOUT[protocol])
    COMPARED += [
        ("a client gives up its login", protocol, 76, f"{READ}; FREEZE_GATE; {impatient}; RESUME_GATE; {READ}"),
        ("a client gives up its login once", protocol, 0, f"FREEZE_GATE; {impatient}; RESUME_GATE; {impatient}"),
        ("a health check waits for the store", protocol, 0, f"KILL_STORE; {check}; START_STORE; {check}; {READ}"),
        ("only the check waits for the store", protocol, 76, f"KILL_STORE; {write}; {check}; START_STORE; {check}"),
    ]

# Each text is a write that looks like a read, if its strings are read by the rules of another dialect, or not to its end.
INSERT = "INSERT INTO t VALUES ('a/#2')"
HIDDEN = {
    "dollar quotes": ("postgres", f"SELECT $$it's$$;{INSERT}"),
    "an escape string": ("postgres", rf"SELECT E'it\'s';{INSERT}"),
    "a nested comment": ("postgres", f"SELECT 1 /* /* a */ it's */;{INSERT}"),
    "a backslash": ("mysql", rf"SELECT 'it\'s';{INSERT}"),
    "a long text": ("postgres mysql", f"SELECT 'LONG';{INSERT}"),
    "a text that is too long": ("postgres mysql", f"SELECT 'HUGE';{INSERT}"),
}
for name, (protocols, text) in HIDDEN.items():
    COMPARED += [
        (f"a write behind {name} is lost", protocols, 76, f"{FIRST}; FREEZE_STORE; &send {text}; KILL_STORE"),
        (f"a write behind {name} is repeated", protocols, 0, f"{FIRST}; FREEZE_GATE; &send {text}; START_GATE; connect; send {text}"),
    ]
COMPARED += [
    ("a read with quotes fails", "postgres", 0, f"{FIRST}; KILL_GATE; send SELECT $$it's;DELETE$$"),
    ("a read with quotes fails", "mysql", 0, rf"{FIRST}; KILL_GATE; send SELECT 'it\'s (a)'"),
    ("a long read fails", "postgres mysql", 0, f"{FIRST}; KILL_GATE; send SELECT 'LONG'"),
    ("a text that is too long repeats no write", "postgres mysql", 76, f"CRASH 50ms; {FIRST}; START_GATE; connect; send SELECT 'HUGE'"),
]

LOST_BINDING = "connect; bind a/#1; FREEZE_GATE; &bind a/#2; START_GATE; connect"
COMPARED += [
    ("a prepared write is repeated on a new connection", "postgres mysql", 0, f"{LOST_BINDING}; bind a/#2"),
    ("a prepared write with other values repeats nothing", "postgres mysql", 76, f"{LOST_BINDING}; bind a/#3"),
]
LOST_PREPARATION = "connect; prepare a/#1; FREEZE_GATE; &prepare a/#2; START_GATE; connect"
COMPARED += [
    ("exact: a lost preparation is repeated", "postgres mysql", 0, f"{LOST_PREPARATION}; prepare a/#2"),
    ("exact: another text follows a lost preparation", "postgres", ONLY_EXACT, f"{LOST_PREPARATION}; prepare a/#3"),
    ("exact: another text follows a lost preparation", "mysql", ONLY_EXACT, f"{LOST_PREPARATION}; prepare a/#3"),
]
LOST_SCRIPT = f"{FIRST}; FREEZE_GATE; &script EVALSHA 50 a/#2; START_GATE; connect"
COMPARED += [
    ("EVAL repeats a lost EVALSHA", "redis", 0, f"{LOST_SCRIPT}; script EVAL 50 a/#2"),
    ("EVAL repeats a lost EVALSHA of a long script", "redis", 0, f"{LOST_SCRIPT}; script EVAL 50 a/#2".replace("50", "300000")),
    ("EVAL repeats a reset EVALSHA without --strict", "redis", 0, f"LENIENT; {LOST_SCRIPT}; script EVAL 50 a/#2"),
    ("EVALSHA repeats a lost EVAL", "redis", 0, f"{FIRST}; script EVAL 60 a/#2; FREEZE_GATE; &script EVAL 60 a/#3; START_GATE; connect; script EVALSHA 60 a/#3"),
    ("a waiting pop repeats a lost one", "redis", 0, f"{FIRST}; &tell BLPOP a:list 0; KILL_STORE; START_STORE; connect; &tell BLPOP a:list 0"),
    ("a waiting pop repeats a refused one", "redis", 0, f"{FIRST}; KILL_STORE; connect; send BLPOP a:list 0; START_STORE; connect; &tell BLPOP a:list 0"),
    ("a pipelined login waits for the store", "redis", 0, f"KILL_STORE; connect; greet; START_STORE; {READ}"),
    ("EVAL with another key repeats nothing", "redis", 76, f"{LOST_SCRIPT}; script EVAL 50 a/#3"),
    ("an EVALSHA that Redis doesn't know repeats nothing", "redis", 76, f"{LOST_SCRIPT}; script EVALSHA 50 a/#2".replace("50", "70")),
]

# A gate of these protocols only closes the connection in an outage.
CLOSING = "redis mysql"
COMPARED += [
    ("outage: a write is lost", CLOSING, 76, f"{FIRST}; KILL_STORE; {SECOND}; SAYS the gate"),
    ("outage: an answer is lost", CLOSING, 76, f"{FIRST}; FREEZE_STORE; &write a/#2; KILL_STORE; SAYS the gate"),
    ("outage: another name", "redis", ONLY_EXACT, f"KILL_STORE; {FIRST}; START_STORE; {SECOND}"),
    ("outage: another name", "mysql", 0, f"KILL_STORE; connect; write a/try; START_STORE; {SECOND}"),
]
for protocol in ALL.split():
    # The client of HTTP connects only for its request.
    waiting = "connect; &write a/#2; START_GATE" if protocol == "http" else "&connect; START_GATE; write a/#2"
    COMPARED += [("outage: a connection waits for its gate", protocol, 0, f"{FIRST}; KILL_GATE; {waiting}")]
for protocol, (_, write) in COMMANDS.items():
    impatient = write.replace(*WITH_TIMEOUT[protocol]).replace("=4", "=2")
    COMPARED += [("outage: a client gives up that wait", protocol, 76, f"{READ}; KILL_GATE; {impatient}; START_GATE; {READ}")]

BLOCKED = "INSERT INTO t SELECT 'a/#0' FROM pg_advisory_lock_shared(1)"
SCRIPT = f"""{PSQL} "{BLOCKED}" -c "INSERT INTO t VALUES ('a/#1')" """
LOAD = "connect; begin; write a/#1; write a/#2"
COMPARED += [
    ("exact: a stop rolls a load back", "postgres", ONLY_EXACT, f"{LOAD}; RESTART_GATE; connect; write a/#3"),
    ("exact: a stop cancels a statement", "postgres", ONLY_EXACT, f"connect; BLOCK send {BLOCKED}; RESTART_GATE; UNBLOCK; {SECOND}"),
    ("exact: a stop lets psql finish", "postgres", 0, f"BLOCK {SCRIPT}; STOP_GATE; UNBLOCK; RESTART_GATE; {SECOND}"),
    ("exact: a part of a transaction is repeated", SQL, ONLY_EXACT, f"{LOAD}; START_GATE; commit; {FIRST}"),
    ("exact: all of it is repeated", TRANSACTIONS, 0, f"{LOAD}; RESTART_GATE; commit; {LOAD}; commit"),
    ("exact: two refusals, and one repetition", KEYED, 0, f"CRASH 50ms; {FIRST}; {FIRST}; START_GATE; {FIRST}"),
    ("exact: another command logs in", "postgres", ONLY_EXACT, f"CRASH 50ms; {COMMANDS['postgres'][1]}; START_GATE; {SECOND}"),
    ("limit: too many words", "redis", 76, f"{FIRST}; oversized a:#2; LOGS 1048576 words; SAYS bad request"),
    ("limit: a command that no transaction may have", "redis", 76, f"{LOAD}; send CLIENT SETNAME job; commit; LOGS before MULTI"),
    ("limit: a head that is too long", "http", 76, f"{FIRST}; field X-Long 2000000; write a/#2; LOGS max_header_bytes"),
]
# The steps of a write, and of its commit.
WITH_DATA = {"a file": ("begin; load", "commit"), "a long text": ("begin; long", "commit"), "a long value": ("bind_long", "commit_bound")}
for name, (write, commit) in WITH_DATA.items():
    lost = f"connect; {write} a/#1; START_GATE; {commit}; connect"
    COMPARED += [
        (f"exact: {name} is repeated", SQL, 0, f"{lost}; {write} a/#1; {commit}"),
        (f"exact: {name} has another end", SQL, ONLY_EXACT, f"{lost}; {write} a/#2; {commit}"),
    ]

# The store's contents don't decide here.
OTHERS = [
    ("a bare connection", ALL, 76, "connect"),
    ("an accepted pg_isready", "postgres", 76, IS_READY),
    ("a refused pg_isready", "postgres", 76, f"{IS_READY} -U other"),
    ("only a refused read", KEYED, 76, f"KILL_STORE; {READ}"),
    ("only a wrong login", KEYED, 76, "LOGINS; connect other; read a/0"),
    ("a function behind a backslash is lost", "mysql", 76, rf"{FIRST}; FREEZE_STORE; &send SELECT 'it\'s', archive(1); KILL_STORE"),
    ("another script repeats nothing", "redis", 76, f"{LOST_SCRIPT}; script EVAL 80 a/#2"),
    ("exact: a long write is repeated", KEYED, 0, "CRASH 50ms; connect; long 1; START_GATE; connect; long 1"),
    ("exact: a long write has another end", KEYED, ONLY_EXACT, "CRASH 50ms; connect; long 1; START_GATE; connect; long 2"),
    ("exact: chunks with new signatures", "http", 0, "CRASH 50ms; connect; signed 1a one; START_GATE; connect; signed 2b one"),
    ("exact: chunks with other data", "http", ONLY_EXACT, "CRASH 50ms; connect; signed 1a one; START_GATE; connect; signed 1a two"),
    ("exact: curl tries again by itself", "http", 0, f"CRASH 50ms; &{CURL}; SAYS draining; START_GATE"),
    ("exact: another database", "redis", ONLY_EXACT, f"CRASH 50ms; {FIRST}; START_GATE; connect; send SELECT 1; write a/#1"),
    ("a success before the upload's end", "http", 76, f"{FIRST}; half a/early"),
    ("without --strict", READABLE, 0, f"LENIENT; CRASH 50ms; {FIRST}"),
]
