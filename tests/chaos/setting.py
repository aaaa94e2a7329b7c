"""The times and places that all parts of a run share. Times are in seconds."""

from pathlib import Path

OWNER_TTL = 3
SETTLE_AFTER = 2
DRAIN_TIMEOUT = 2
# No relay delivers bytes that it has had for longer. The rest of `settle_after` is for the store.
DELAY_MAX = 0.8 * SETTLE_AFTER
# After this time, the others have written off a silent gate and gone on. Its lease in etcd lasts five seconds.
WRITTEN_OFF = 5 + OWNER_TTL + SETTLE_AFTER
FORGET_AFTER = 2
# After this time without a request or a fault, a mark is gone. A gate may need eight seconds to leave its resource.
FORGOTTEN = 8 + 2 * FORGET_AFTER
# A run of this length fails if it has not seen forgetting, resets, and writes through the last release.
LONG_RUN = 300
# For whatever has to happen in the end. Only a fault uses it up, even on a busy machine.
PATIENCE = 120

PREFIX = "/chaos/"

# A file system in memory, which only the sandbox has.
SCRATCH = Path("/run")
DATA = SCRATCH / "data"
LOGS = SCRATCH / "logs"
