"""Finds the programs and libraries that `.ci/setup` has installed."""

import os
import shutil
from pathlib import Path

from harness import POSTGRES_PROGRAMS

IS_LONG = os.environ.get("FENCEGATE_LONG") == "1"
HERE = Path(__file__).resolve().parent
INSTALLED = Path(os.environ.get("POOLS_PROGRAMS", HERE.parents[1] / "target/tmp")).resolve()
PYTHON_PACKAGES = INSTALLED / "pools-python"
NODE_MODULES = INSTALLED / "pools-node/node_modules"

JARS = ["HikariCP", "curator-recipes", "curator-framework", "curator-client", "guava", "postgresql", "mariadb-java-client"]
JARS = [Path(f"/usr/share/java/{name}.jar") for name in ["slf4j-api", "slf4j-nop", *JARS, "zookeeper"]]
PROGRAMS = {
    "mariadb-install-db": Path("/usr/bin/mariadb-install-db"),
    "mariadbd": Path("/usr/sbin/mariadbd"),
    "pgbouncer": Path("/usr/sbin/pgbouncer"),
    "postgres": POSTGRES_PROGRAMS / "postgres",
    "redis-server": Path("/usr/bin/redis-server"),
    "zookeeper": Path("/usr/share/java/zookeeper.jar"),
}
# These options shorten the start.
JAVA = ["java", "-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"]


def missing():
    files = [*PROGRAMS.values(), *JARS, PYTHON_PACKAGES / "installed", NODE_MODULES.with_name("installed")]
    names = [str(file) for file in files if not file.exists()]
    return names + [name for name in ("java", "javac", "node") if not shutil.which(name)]
