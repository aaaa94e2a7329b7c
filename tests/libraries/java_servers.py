"""The servers for the Java library's tests. The listener for Redis is that of the library's README."""

import re
import subprocess
from pathlib import Path

import redis
from harness import free_port
from programs import INSTALLED, IS_LONG, PROGRAMS
from servers import STORE_PORTS, TABLE, ZOOKEEPER, Site

README = Path(__file__).resolve().parents[2] / "clients/java/README.md"
ORACLE = INSTALLED / "mysql-server/bin/mysqld"
RULES = {
    "postgres": "resource: { startup_option: fencegate.resource }, token: { startup_option: fencegate.token }",
    "mysql": "resource: { connection_attribute: fencing_resource }, token: { connection_attribute: fencing_token }",
    "redis": 'match: { keys: "orders:{id}*" }, resource: "orders/{id}", token: { connection: true }',
}
# Each store gets these listeners. Between `lossy` and the store, a test can drop an answer.
VARIANTS = {"gate": "missing: pass", "deny": "missing: deny", "observe": "mode: observe", "lossy": "missing: pass"}
TABLES = [
    "CREATE TABLE notes (id serial PRIMARY KEY, note varchar(99), made timestamp NULL, purchase_id integer)",
    "CREATE TABLE tags (id integer, tag varchar(99))",
]


class JavaSite(Site):
    def __init__(self, stack, folder, program):
        super().__init__(stack, folder, program)
        self.named = {store: self.ports[usual] for store, usual in STORE_PORTS.items()} | {"zookeeper": self.ports[ZOOKEEPER]}
        self.protocols = {store: store for store in STORE_PORTS}

    def start(self):
        self.need("postgres", "mysql", "redis", "cluster", "zookeeper")
        self.make_tables("postgres", "postgres")
        self.make_tables("mysql", "mariadb")
        if IS_LONG and ORACLE.exists():
            self.need("oracle")
        elif IS_LONG:
            print(f"skipped: {ORACLE} is missing")
        self.need("gate")

    def environment(self):
        return {f"PORT_{name}": str(port) for name, port in self.named.items()} | {"FENCEGATE_BIN": self.program}

    def port(self, name):
        if name not in self.named:
            self.named[name] = free_port()
        return self.named[name]

    def make_tables(self, store, dialect, tables=TABLES):
        guard = subprocess.check_output([self.program, "guard", dialect, "orders", "order/{id}"], text=True)
        if store == "postgres":
            client = ["psql", "-Xq", "-vON_ERROR_STOP=1", f"postgres://app:secret@127.0.0.1:{self.port(store)}/shop"]
        else:
            client = ["mariadb", "--no-defaults", "-h127.0.0.1", f"-P{self.port(store)}", "-uapp", "-psecret", "shop"]
        subprocess.run(client, input=";\n".join([*tables, guard]), text=True, check=True)

    def start_oracle(self):
        options = ["--no-defaults", f"--datadir={self.folder}/oracle", "--user=root", "--skip-log-bin"]
        self.run([ORACLE, *options, "--initialize-insecure"], user={})
        users = self.folder / "oracle.sql"
        users.write_text((self.folder / "users.sql").read_text().replace("CONNECTION ADMIN", "CONNECTION_ADMIN"))
        options += ["--bind-address=127.0.0.1", f"--port={self.port('oracle')}", f"--socket={self.folder}/oracle.socket"]
        self.ports["oracle"] = self.port("oracle")
        self.serve("oracle", [ORACLE, *options, "--mysqlx=OFF", f"--init-file={users}"], lambda: self.knock("oracle"), user={})
        self.make_tables("oracle", "mysql", [TABLE, *TABLES])
        self.protocols["oracle"] = "mysql"

    def start_cluster(self):
        """One node is enough to refuse a script whose keys lie in two slots."""
        command = [PROGRAMS["redis-server"], "--bind", "127.0.0.1", "--port", self.port("cluster"), "--save", ""]
        command += ["--cluster-enabled", "yes", "--cluster-port", self.port("bus"), "--cluster-announce-ip", "127.0.0.1"]
        node = redis.Redis("127.0.0.1", self.port("cluster"), retry=None)
        self.serve("cluster", command, node.ping)
        node.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)

    def start_gate(self):
        text = re.search(r"(?ms)^```yaml\n(.*?)^```", README.read_text())[1]
        text = text.replace(':6380"', f':{self.port("redis_readme")}"').replace(':6379"', f':{self.port("redis")}"')
        text += "".join(self.listener(store, variant) for store in self.protocols for variant in VARIANTS if variant != "observe")
        text += f"""
  - name: http
    bind: "127.0.0.1:{self.port("http_gate")}"
    upstream: {{ url: "http://127.0.0.1:{self.port("http")}" }}
    rules: [{{ name: orders, match: {{ path: "/{{id}}" }}, resource: "orders/{{id}}", token: {{ header: Fencing-Token }}, forget_after: 1h }}]
"""
        self.serve_gate("gate", text)
        # One gate can't both enforce and observe a resource.
        self.serve_gate("observer", "listeners:" + "".join(self.listener(store, "observe") for store in self.protocols))

    def serve_gate(self, name, text):
        admin = f"127.0.0.1:{self.port(f'{name}_admin')}"
        (self.folder / f"{name}.yaml").write_text(f'{text}admin: {{ bind: "{admin}" }}\nstore: {{ kind: file, path: {name}-marks }}\n')
        self.run_gate(name, f"{name}.yaml", admin)

    def listener(self, store, variant):
        protocol = self.protocols[store]
        upstream = self.port(f"{store}_relay" if variant == "lossy" else store)
        return f"""
  - name: {store}-{variant}
    bind: "127.0.0.1:{self.port(f"{store}_{variant}")}"
    protocol: {protocol}
    upstream: {{ url: "tcp://127.0.0.1:{upstream}", settle_after: 30s }}
    rules: [{{ name: orders, scope: transaction, {RULES[protocol]}, {VARIANTS[variant]}, forget_after: 1h }}]
"""
