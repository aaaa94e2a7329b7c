"""Checks the form of examples/go, and builds it with its points and the workers of with_go/."""

import shutil
import subprocess

import install
import page

EXAMPLE, WORKERS = "examples/go", "tests/pools/with_go"
REFUSAL = """package main
import ("errors"; "github.com/go-sql-driver/mysql"; "github.com/jackc/pgx/v5/pgconn")
func isDocumented(err error) bool {{
    if {} {{ return true }}
    if {} {{ return true }}
    return false
}}
"""


def program():
    assert (page.ROOT / EXAMPLE / "token.lua").read_text() == page.FILES["token.lua"], "examples/recipes has another token.lua"
    recipe = page.with_points("orders.go", (page.ROOT / EXAMPLE / "orders.go").read_text())
    refusal = REFUSAL.format(page.refusal("pgx"), page.refusal("go-sql-driver/mysql"))

    def build(folder):
        unformatted = subprocess.check_output(["gofmt", "-l", EXAMPLE, WORKERS], cwd=page.ROOT, text=True)
        assert not unformatted, f"run gofmt -w on {unformatted}"
        for module in (EXAMPLE, WORKERS):
            shutil.copytree(page.ROOT / module, folder / module)
        go("vet", "-C", folder / EXAMPLE)
        (folder / EXAMPLE / "orders.go").write_text(recipe + "var Reach func(context.Context, string)\n")
        (folder / WORKERS / "refusal.go").write_text(refusal)
        go("build", "-C", folder / WORKERS, "-buildvcs=false", "-o", folder / "workers")

    sources = sorted(file for module in (EXAMPLE, WORKERS) for file in (page.ROOT / module).iterdir())
    return install.cached("pools-go", [recipe, refusal, *sources], build) / "workers"


def go(*words):
    install.run("go", *words, CGO_ENABLED="0", GOTOOLCHAIN="local")
