"""What `init --service` needs of the systemd unit, in the sandbox of hosts.py."""

import re

from guide import ROOT
from hosts import GATE, sh
from setting import DATA


def install_unit():
    """Gives the sandbox its own /etc, /var/lib and /var/log. It has only one user. Returns the unit's command."""
    sh(
        GATE,
        f"""mkdir {DATA}/etc; mount --rbind /etc {DATA}/etc
        for folder in /etc /var/lib /var/log; do mount -t tmpfs unit $folder; done
        ln -s {DATA}/etc/* /etc; rm -f /etc/passwd /etc/fencegate
        (grep -v ^fencegate: {DATA}/etc/passwd; echo fencegate:x:0:0::/:) > /etc/passwd
        install -Dm644 -t /etc/fencegate {ROOT}/packaging/fencegate.yaml""",
    )
    return re.search(r"(?m)^ExecStart=/usr/bin/(.*)", (ROOT / "packaging/fencegate.service").read_text())[1]
