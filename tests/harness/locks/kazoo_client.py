"""Prints the value of each expression on standard input. `zk` is a client of the hosts in the argument."""

import sys

from kazoo.client import KazooClient
from kazoo.security import make_acl, make_digest_acl  # noqa: F401 (for the expressions)


def oldest(path):
    """The lowest czxid of the ephemeral nodes at and below the path, or None."""
    stat = zk.exists(path)
    if stat is None or stat.ephemeralOwner:
        return stat and stat.czxid
    return min(filter(None, (oldest(f"{path}/{name}") for name in zk.get_children(path))), default=None)


zk = KazooClient(sys.argv[1], timeout=60)
zk.start(60)
for line in sys.stdin:
    print(eval(line))
