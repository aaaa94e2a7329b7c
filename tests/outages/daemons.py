"""Servers that a scene can stop, freeze and start again."""

import json
import os
import signal
from contextlib import ExitStack, contextmanager
from urllib.request import urlopen

from harness import free_port, is_healthy, listens, start_server, wait_until
from setting import DATA, PATIENCE

FENCEGATE = os.environ.get("FENCEGATE_BIN")
NGINX = """
daemon off; master_process off; pid nginx.pid;
events { worker_connections 1000; }
http {
    access_log off;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
    client_max_body_size 0; create_full_put_path on;
    server { listen 127.0.0.1:PORT; root objects; dav_methods PUT; location /lake/large { limit_rate 4k; } }
}
"""


class Daemon:
    def __init__(self, name, command, is_ready):
        self.command, self.is_ready, self.log = command, is_ready, DATA / f"{name}.log"

    def start(self):
        # Nothing closes this stack, because the server ends with the sandbox.
        self.process = start_server(ExitStack(), self.command, self.log, self.is_ready, PATIENCE)
        return self

    @contextmanager
    def stopped(self, by=signal.SIGTERM):
        """Gives the exit code."""
        self.process.send_signal(by)
        yield self.process.wait(PATIENCE)
        self.start()

    @contextmanager
    def frozen(self):
        self.process.send_signal(signal.SIGSTOP)
        yield
        self.process.send_signal(signal.SIGCONT)


class Haproxy(Daemon):
    """It runs with a master process, as under its systemd unit."""

    def __init__(self, name, settings):
        self.stats = free_port()
        stats = f"listen stats\n mode http\n bind 127.0.0.1:{self.stats}\n stats uri /\n"
        (DATA / f"{name}.cfg").write_text(f"global\n maxconn 1000\n{settings}{stats}")
        super().__init__(name, ["haproxy", "-W", "-f", f"{name}.cfg"], lambda: self.loads() and listens(self.stats))

    @classmethod
    def relay(cls, name, ports, *lines):
        """`ports` has the target for each of its own ports."""
        defaults = "\n ".join(["defaults", "timeout connect 2s", "timeout client 1h", "timeout server 1h", *lines])
        relays = [f"listen at{own}\n bind 127.0.0.1:{own}\n server target 127.0.0.1:{target}\n" for own, target in ports.items()]
        return cls(name, "\n".join([defaults, *relays])).start()

    def reload(self):
        """A new process takes the listeners, and the old one serves its connections to their end."""
        before = self.loads()
        self.process.send_signal(signal.SIGUSR2)
        wait_until("the reload of HAProxy", lambda: self.loads() > before, PATIENCE)

    def loads(self):
        return self.log.read_text().count("Loading success")

    def has_checked(self, server):
        """Whether the first backend uses this server."""
        with urlopen(f"http://127.0.0.1:{self.stats}/;csv", timeout=PATIENCE) as answer:
            row = next(line for line in answer.read().decode().splitlines() if f",{server}," in line)
        return ",UP," in row and "L7OK" in row


class Gate(Daemon):
    def __init__(self, name, settings):
        self.name, self.admin = name, free_port()
        (DATA / f"{name}.yaml").write_text(json.dumps(settings | {"admin": {"bind": f"127.0.0.1:{self.admin}"}}))
        super().__init__(name, [FENCEGATE, "serve", "-c", f"{name}.yaml"], self.can_save_marks)

    def can_save_marks(self):
        try:
            return is_healthy(f"http://127.0.0.1:{self.admin}/readyz?store")
        except OSError:
            return False


class EtcdMember(Daemon):
    def __init__(self, name, peers):
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        command = ["etcd", "--name", name, "--listen-client-urls", self.url, "--advertise-client-urls", self.url]
        command += ["--listen-peer-urls", peers[name], "--initial-advertise-peer-urls", peers[name]]
        command += ["--initial-cluster", ",".join(map("=".join, peers.items()))]
        super().__init__(name, command, lambda: listens(self.port))

    def leads(self):
        with urlopen(f"{self.url}/v3/maintenance/status", b"{}", PATIENCE) as answer:
            status = json.load(answer)
        return status.get("leader") == status["header"]["member_id"]


def start_nginx():
    """It keeps what it gets by PUT in the folder `objects`. Returns its port."""
    port = free_port()
    (DATA / "nginx.conf").write_text(NGINX.replace("PORT", str(port)))
    Daemon("nginx", ["nginx", "-p", DATA, "-c", "nginx.conf", "-e", "stderr"], lambda: listens(port)).start()
    return port


def start_etcd(size=1):
    peers = {f"etcd{number}": f"http://127.0.0.1:{free_port()}" for number in range(size)}
    members = [EtcdMember(name, peers).start() for name in peers]
    leader_of(members)
    return members


def leader_of(members):
    return wait_until("a leader of etcd", lambda: next(filter(EtcdMember.leads, members), None), PATIENCE, 0.1, (OSError,))
