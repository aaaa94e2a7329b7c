"""The times and places that all parts of a run share. Times are in seconds."""

from pathlib import Path

OWNER_TTL = 3
SETTLE_AFTER = 2
# A reload or a restart can give a listener this one. SLACK covers the difference.
OTHER_SETTLE_AFTER = 2.2
DRAIN_TIMEOUT = 2
# No relay delivers bytes that it has had for longer. The rest of `settle_after` is for the store.
DELAY_MAX = 0.8 * SETTLE_AFTER
# A frozen gate dies this long after its lease, and the others wait for that.
KILL_GRACE = 2
# After this time, the others have written off a silent gate and gone on. Its lease in etcd lasts five seconds.
WRITTEN_OFF = 5 + OWNER_TTL + KILL_GRACE + SETTLE_AFTER
# The longest `response_timeout`. A write whose answer is lost stays open for so long, and is then in doubt.
RESPONSE_TIMEOUT_MAX = 10
# The longest pause between two of a gate's attempts to reach etcd or a store.
BACK_OFF_MAX = 2
# For the logins of three gates, the turns that they leave to each other, new connections, and a busy machine.
SLACK = 10
# This long after the last fault, each gate must have served a new holder of each resource.
RECOVERY_BOUND = max(WRITTEN_OFF, RESPONSE_TIMEOUT_MAX + SETTLE_AFTER) + BACK_OFF_MAX + SLACK
# A slower answer without a fault is the machine's trouble, and the time for the bound begins again.
ETCD_ANSWER_MAX = OWNER_TTL / 6
STORE_ANSWER_MAX = SETTLE_AFTER / 2
# How long the faults go on between two calm periods.
FAULTY_PERIOD = 120
# A run of this length has all kinds of faults, and logins at etcd.
FULL_RUN = 60
# A login at etcd takes this long, after those before it. The limit keeps a flood of them from outlasting its cause.
LOGIN_TIME = 0.4
LOGIN_QUEUE_MAX = 3
FORGET_AFTER = 2
# After this time without a request or a fault, a mark is gone. A gate may need eight seconds to leave its resource.
FORGOTTEN = 8 + 2 * FORGET_AFTER
# A run of this length fails if it has not seen forgetting, resets, and writes through the last release.
LONG_RUN = 300
# For whatever has to happen in the end. Only a fault uses it up, even on a busy machine.
PATIENCE = 120

PREFIX = "/chaos/"
EPISODES_PREFIX = "/episodes/"
ETCD_USER = "gate"
ETCD_PASSWORD = "password-of-the-gates"

# A file system in memory, which only the sandbox has.
SCRATCH = Path("/run")
DATA = SCRATCH / "data"
LOGS = SCRATCH / "logs"
