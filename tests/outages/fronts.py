"""What stands between the clients and the store: HAProxy, one gate, or two gates behind the guide's HAProxy.

Each front takes the gate's listeners without `bind`. Its `ports` has the clients' port for each listener's name.
"""

import re
from contextlib import contextmanager
from urllib.parse import urlsplit

from daemons import Gate, Haproxy
from harness import free_port, wait_until
from programs import HERE
from setting import PATIENCE

GUIDE = HERE.parents[1] / "docs/several-gates.md"


def one_gate(stage, listeners, **settings):
    return OneGate(stage, listeners, settings) if stage.has_gate else NoGate(listeners)


def two_gates(stage, listener, endpoints, **settings):
    """`endpoints` has the URLs of etcd for each gate."""
    return TwoGates(stage, listener, endpoints, settings) if stage.has_gate else NoGate([listener])


class Front:
    gates = ()

    def complete(self):
        """Until this call, all connections go to the first gate. So a scene knows that its event hits them."""

    def restart(self):
        with self.restarting():
            pass


class NoGate(Front):
    """It has `mode tcp` for HTTP too. With `mode http`, HAProxy closes idle connections to the store now and then."""

    def __init__(self, listeners):
        self.ports = {listener["name"]: free_port() for listener in listeners}
        targets = {self.ports[listener["name"]]: urlsplit(listener["upstream"]["url"]).port for listener in listeners}
        self.haproxy = Haproxy.relay("haproxy", targets, "mode tcp")

    @contextmanager
    def restarting(self):
        yield
        self.haproxy.reload()


class OneGate(Front):
    """Its marks are in a folder."""

    def __init__(self, stage, listeners, settings):
        self.stage = stage
        gate, self.ports = configure(stage, "gate", listeners, settings)
        self.gates = [gate.start()]

    def restarting(self):
        return stopped(self.stage, self.gates[0])


class TwoGates(Front):
    def __init__(self, stage, listener, endpoints, settings):
        self.stage, self.gates = stage, []
        self.ports = {listener["name"]: free_port()}
        guide = re.search(r"(?ms)^```haproxy\n(.*?)^```", GUIDE.read_text())[1]
        guide = replace(guide, "mode http", "mode tcp")
        guide = replace(guide, "bind :8080", f"bind 127.0.0.1:{self.ports[listener['name']]}")
        for number, urls in enumerate(endpoints, 1):
            marks = {"kind": "etcd", "active": "all", "endpoints": urls, "prefix": "/outages/"}
            gate, ports = configure(stage, f"g{number}", [listener], settings | {"store": marks, "drain_delay": "2s"})
            guide = replace(guide, f"gate-{number}:8080 port 9901", f"127.0.0.1:{ports[listener['name']]} port {gate.admin}")
            self.gates.append(gate)
        self.balancer = Haproxy("balancer", guide).start()
        self.wait_for_balancer(self.gates[0].start())
        wait_until("the check of the second gate", lambda: "/g2 is DOWN" in self.balancer.log.read_text(), PATIENCE)

    def complete(self):
        self.wait_for_balancer(self.gates[1].start())

    def restart(self):
        for gate in self.gates:
            with stopped(self.stage, gate):
                pass
            self.wait_for_balancer(gate)

    def wait_for_balancer(self, gate):
        wait_until(f"{gate.name} at the balancer", lambda: self.balancer.has_checked(gate.name), PATIENCE, 0.2)


def configure(stage, name, listeners, settings):
    ports = {listener["name"]: free_port() for listener in listeners}
    bound = [listener | {"bind": f"127.0.0.1:{ports[listener['name']]}"} for listener in listeners]
    gate = Gate(name, {"listeners": bound, **settings})
    stage.gates.append(gate)
    return gate, ports


@contextmanager
def stopped(stage, gate):
    with gate.stopped() as code:
        stage.must(code == 0, f"the stop of {gate.name} has ended with the exit code {code}")
        yield


def replace(guide, old, new):
    assert old in guide, f"the HAProxy of {GUIDE.name} has no {old!r}"
    return guide.replace(old, new)
