"""The Debian package under systemd: from the installation of 0.11.0, through the upgrade and the purge, to a new installation.

The store is nginx. The kernel never stops here, so this doesn't show that the marks survive a loss of power.
"""

import shutil

from checks import check, expect
from hosts import GATE, attempt, sh, until
from machine import boot

CONFIGURATION = "/etc/fencegate/fencegate.yaml"
TOKEN = "/etc/fencegate/admin.token"
LOG = "/var/log/fencegate/fencegate.log"
# Without an option for changed configuration files: a question of dpkg would stop an unattended upgrade, so it fails here.
APT = "DEBIAN_FRONTEND=noninteractive apt-get -y"
NGINX = "server { listen 127.0.0.1:9001; root /var/www/html; dav_methods PUT; create_full_put_path on; }"


def run(given):
    [machine] = boot(GATE)
    shutil.copy(given["FENCEGATE_OLD_DEB"], machine.folder / "old.deb")
    shutil.copy(given["FENCEGATE_DEB"], machine.folder / "new.deb")
    machine.write("/etc/nginx/sites-available/default", NGINX)
    sh(machine, "chown www-data /var/www/html && systemctl start nginx")
    upgrade_unchanged_example(machine)
    install_release(machine)
    upgrade(machine)
    reload(machine)
    fail(machine)
    remove(machine)
    install_anew(machine)
    set_up_with_init(machine)


def upgrade_unchanged_example(machine):
    with check("the upgrade keeps an example that nobody has changed"):
        sh(machine, f"{APT} install ./old.deb && cp {CONFIGURATION} example.yaml")
        sh(machine, f"{APT} install ./new.deb && cmp example.yaml {CONFIGURATION}")
        expect(sh(machine, "ls /etc/fencegate"), "admin.token\nfencegate.yaml\n")
        sh(machine, f"{APT} purge fencegate")


def install_release(machine):
    with check("the package of 0.11.0 installs, and starts nothing"):
        sh(machine, f"{APT} install ./old.deb")
        expect(state(machine), ("inactive", "disabled"))
    with check("the unit of 0.11.0 refuses a stale write"):
        sh(machine, f"sed -i s/:9000/:9001/ {CONFIGURATION} && systemctl enable --now fencegate")
        expect(running_version(machine), "0.11.0")
        expect([put(machine, token) for token in [33, 34, 33]], [201, 204, 412])


def upgrade(machine):
    files = sh(machine, f"cat {CONFIGURATION} {TOKEN}")
    with check("the upgrade restarts the gate with the new program"):
        sh(machine, f"{APT} install ./new.deb")
        expect(state(machine), ("active", "enabled"))
        expect(running_version(machine), sh(machine, "dpkg-deb --field new.deb Version").rsplit("-", 1)[0].replace("~", "-"))
        assert running_version(machine) != "0.11.0"
    with check("the upgrade keeps the configuration, the admin token and the marks"):
        expect(sh(machine, f"cat {CONFIGURATION} {TOKEN}"), files)
        assert_stale(machine, 33, after=34)
    with check("the upgrade is no crash, so a new holder doesn't wait"):
        expect(put(machine, 35), 204)


def reload(machine):
    process = machine.unit("fencegate")["MainPID"]
    with check("systemctl reload fails with a wrong configuration, and the gate goes on"):
        sh(machine, f"cp {CONFIGURATION} good.yaml && echo 'no_such_key: 1' >> {CONFIGURATION}")
        assert attempt(machine, "systemctl reload fencegate").returncode != 0
        until(machine, "journalctl --unit fencegate | grep no_such_key")
        expect(put(machine, 35), 204)
    with check("systemctl reload applies a good configuration without a restart"):
        sh(machine, f"sed s/Fencing-Token/Epoch/ good.yaml > {CONFIGURATION} && systemctl reload fencegate")
        expect([put(machine, 35), put(machine, 35, header="Epoch")], [428, 204])
        sh(machine, f"cp good.yaml {CONFIGURATION} && systemctl reload fencegate")
        expect(machine.unit("fencegate")["MainPID"], process)
    with check("the gate writes to the new log after logrotate"):
        sh(machine, f"logrotate --force /etc/logrotate.d/fencegate && test -s {LOG}.1")
        until(machine, f"{put_command(1)} && grep stale {LOG}")


def fail(machine):
    for restarts, (signal, event) in enumerate([("KILL", "kill -9"), ("STOP", "a hang")], 1):
        with check(f"systemd restarts the gate after {event}, and the marks are kept"):
            sh(machine, f"kill -{signal} {machine.unit('fencegate')['MainPID']}")
            until(machine, f"systemctl show fencegate | grep -x NRestarts={restarts} && systemctl is-active fencegate")
            assert_stale(machine, 34, after=35)
    with check("systemd doesn't repeat a start with a wrong configuration"):
        sh(machine, f"echo 'no_such_key: 1' >> {CONFIGURATION}")
        assert attempt(machine, "systemctl restart fencegate").returncode != 0
        unit = machine.unit("fencegate")
        expect((unit["SubState"], unit["ExecMainStatus"]), ("failed", "2"))
        sh(machine, f"cp good.yaml {CONFIGURATION} && systemctl start fencegate")


def remove(machine):
    with check("apt-get remove stops the gate, and keeps the configuration"):
        process = machine.unit("fencegate")["MainPID"]
        sh(machine, f"{APT} remove fencegate")
        sh(machine, f"test ! -e /proc/{process}; test ! -e /usr/bin/fencegate; cmp good.yaml {CONFIGURATION}")
    with check("apt-get purge removes the configuration and the unit's links"):
        sh(machine, f"{APT} purge fencegate")
        expect(sh(machine, "find /etc -name 'fencegate*' -not -type d"), "")


def install_anew(machine):
    with check("a new installation has the example, and starts nothing"):
        sh(machine, f"{APT} install ./new.deb && cmp /usr/share/fencegate/fencegate.yaml {CONFIGURATION}")
        expect(state(machine), ("inactive", "disabled"))
    with check("the marks survive the purge: a new installation refuses the stale write"):
        sh(machine, f"sed -i s/:9000/:9001/ {CONFIGURATION} && systemctl enable --now fencegate")
        assert_stale(machine, 34, after=35)
    with check("only root and the gate's user can lower a mark"):
        expect(sh(machine, f"stat -c '%U:%G %a' {TOKEN}"), "root:fencegate 640\n")
        reset = "fencegate fences reset share/reports 1 --reason test --yes"
        assert "token" in sh(machine, f"! runuser -u nobody -- {reset} 2>&1")
        assert_stale(machine, 34, after=35)
        sh(machine, "fencegate fences raise share/other 7 --new --yes && systemctl reload fencegate")
    with check("a later upgrade keeps that file and its token"):
        before = sh(machine, f"cat {CONFIGURATION} {TOKEN}")
        sh(machine, f"{APT} reinstall ./new.deb")
        expect(sh(machine, f"cat {CONFIGURATION} {TOKEN}"), before)
        expect(state(machine), ("active", "enabled"))


def set_up_with_init(machine):
    init = "fencegate init --service --name nightly http://127.0.0.1:9001/reports"
    with check("init --service leaves a changed configuration alone"):
        assert "--add" in attempt(machine, init).stderr
        sh(machine, f"grep :9001 {CONFIGURATION}")
    with check("under sudo, init --service stops at a store for which it has no password"):
        sh(machine, f"{APT} purge fencegate && {APT} install ./new.deb")
        assert "sudo -E" in attempt(machine, f"sudo {init}").stderr
    with check("init --service replaces the package's example, and the unit runs its files"):
        sh(machine, "sudo bash", init)
        expect(state(machine), ("inactive", "disabled"))
        sh(machine, "systemctl enable --now fencegate")
        until(machine, f"fencegate fences list | grep '^share/reports *35 ' && grep ready {LOG}")
        sh(machine, "fencegate hold -f nightly.yaml --lock 'exec:echo 36' -- sh -c 'curl -fsS -X PUT -d new $STORE_URL/today'")
        expect(sh(machine, "cat /var/www/html/reports/today"), "new")
    with check("a new installation of the package keeps that configuration without a question"):
        sh(machine, f"cp {CONFIGURATION} of-init.yaml && {APT} reinstall ./new.deb && cmp of-init.yaml {CONFIGURATION}")
        expect(state(machine), ("active", "enabled"))


def state(machine):
    unit = machine.unit("fencegate")
    return unit["ActiveState"], unit["UnitFileState"]


def running_version(machine):
    return sh(machine, f"/proc/{machine.unit('fencegate')['MainPID']}/exe --version").split()[1]


def assert_stale(machine, token, after):
    expect(put(machine, token), 412)
    expect(sh(machine, "cat /var/www/html/reports/today"), f"from {after}")


def put(machine, token, header="Fencing-Token"):
    return int(sh(machine, put_command(token, header)))


def put_command(token, header="Fencing-Token"):
    """It gives up long before `settle_after` is over."""
    curl = "curl -sS --max-time 30 -o /dev/null -w '%{http_code}'"
    return f"{curl} -X PUT -H '{header}: {token}' -d 'from {token}' http://127.0.0.1:8080/reports/today"
