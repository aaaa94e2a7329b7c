"""Makes the variants of an example, and builds them with the library's jar or wheel.

  fenced    the example, and further routes for the tests
  plain     with ordinary locks: the example without its later migrations, and with plain.patch
  recipe    with a token's script and statement by hand: `plain` with recipe.patch
"""

import os
import shutil
import subprocess
import sys
from functools import cache
from pathlib import Path

import install
from page import ROOT

HERE = Path(__file__).resolve().parent
PATCHES = {"fenced": [], "plain": ["plain.patch"], "recipe": ["plain.patch", "recipe.patch"]}
LIBRARIES = {"spring": ROOT / "clients/java", "django": ROOT / "clients/python"}
TEST_ROUTES = {"spring": ("Trials.java", "src/main/java/shop"), "django": ("trials.py", "shop")}
FOR_DJANGO = ["--format", "django", "--after", "shop.0001_orders"]
# For each service and server, the guard's file and its options.
GUARDS = {
    ("spring", "postgres"): ("src/main/resources/db/migration/postgresql/V2__guard.sql", []),
    ("spring", "mariadb"): ("src/main/resources/db/migration/mariadb/V2__guard.sql", []),
    ("django", "postgres"): ("shop/guards/postgresql.py", FOR_DJANGO),
    ("django", "mariadb"): ("shop/guards/mysql.py", FOR_DJANGO),
}
CONNECTOR_J = "<dependency><groupId>com.mysql</groupId><artifactId>mysql-connector-j</artifactId></dependency>"


def check(pair):
    file, options = GUARDS[pair.service, pair.server]
    command = [pair.site.program, "guard", pair.server, "orders", "order/{id}", *options]
    printed = subprocess.check_output(command, text=True)
    assert (ROOT / "examples" / pair.service / file).read_text() == printed, f"write {file} again with: {' '.join(command)}"
    removed, added = count_lines(HERE / pair.service / "plain.patch")
    by_hand = "+{} -{}".format(*count_lines(HERE / pair.service / "recipe.patch"))
    return f"lines without migrations: +{added} -{removed} for the library, {by_hand} for one route by hand"


def count_lines(patch):
    """The added and the removed lines, without empty ones."""
    lines = [line for line in patch.read_text().splitlines() if line[1:].strip() and not line.startswith(("+++", "---"))]
    return [sum(line.startswith(sign) for line in lines) for sign in "+-"]


@cache
def built(service, variant):
    """Returns the folder in which the service runs."""
    example = ROOT / "examples" / service

    def build(folder):
        copy(example, folder)
        make_variant(service, variant, folder)
        if service == "spring":
            build_spring(variant, folder)
        else:
            build_django(variant, folder)

    library = files(LIBRARIES[service]) if variant == "fenced" else []
    return install.cached(f"services-{service}-{variant}", [Path(__file__), *files(example), *files(HERE / service), *library], build)


def make_variant(service, variant, folder):
    for patch in PATCHES[variant]:
        install.run("patch", "--silent", "--force", "-p1", "-d", folder, "-i", HERE / service / patch)
    if variant == "fenced":
        file, package = TEST_ROUTES[service]
        shutil.copy(HERE / service / file, folder / package)
    else:
        for migration in [*folder.rglob("*_guard.*"), *folder.rglob("*_cents.*")]:
            migration.unlink()


def build_spring(variant, folder):
    if variant == "fenced":
        copy(LIBRARIES["spring"], folder / "library")
        maven(folder / "library", "install")
        replace(folder / "pom.xml", "</dependencies>", CONNECTOR_J + "</dependencies>")
    maven(folder, "package")
    # An unpacked jar starts sooner.
    install.run("java", "-Djarmode=tools", "-jar", folder / "target/shop.jar", "extract", "--destination", folder / "unpacked")


def maven(folder, goal):
    options = " ".join([os.environ.get("MAVEN_OPTS", ""), *install.JVM_OPTIONS])
    install.run("mvn", "-q", "-B", "-f", folder, "-Dmaven.test.skip", goal, MAVEN_OPTS=options)


def build_django(variant, folder):
    """pip builds the library's wheel, and installs that."""
    if variant == "fenced":
        copy(LIBRARIES["django"], folder / "library")
        replace(folder / "requirements.txt", "../../clients/python", str(folder / "library"))
        replace(folder / "shop/settings.py", "shop.urls", "shop.trials")
        # The migrations of Django's own applications must pass the gate too.
        replace(folder / "shop/settings.py", '"shop",', '"shop", "django.contrib.auth", "django.contrib.contenttypes",')
    lists = ["mysqlclient", "-r", folder / "requirements.txt", "-c", ROOT / "tests/pools/requirements.txt"]
    options = ["-q", "--disable-pip-version-check", "--target", folder / "packages", *lists]
    install.run(sys.executable, "-m", "pip", "install", *options, PIP_ROOT_USER_ACTION="ignore", PYTHONPATH="")


def replace(file, old, new):
    text = file.read_text()
    assert text.count(old) == 1, f"{file} must have {old} once"
    file.write_text(text.replace(old, new))


def copy(source, target):
    for file in files(source):
        place = target / file.relative_to(source)
        place.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, place)


def files(folder):
    """Leaves out the output of builds."""
    output = {"target", "build", "dist", "__pycache__", ".venv"}
    return sorted(file for file in folder.rglob("*") if file.is_file() and output.isdisjoint(file.relative_to(folder).parts))
