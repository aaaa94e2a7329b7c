"""Opens the page after an incident, and uses each screen and action by the keyboard.

    python3 visit.py PATH_OF_FENCEGATE

With FENCEGATE_SCREENSHOTS=FOLDER it saves each screen: light, dark, and on a phone.
"""

import contextlib
import itertools
import os
import subprocess
import sys
import tempfile

from browser import Browser
from stage import TOKEN, Stage


def only_the_right_token_shows_data(page, stage):
    for path in ("/api/v1/refusals", "/api/v1/status", "/page/../api/v1/status", "/metrics"):
        assert stage.status("admin", "GET", path) == 401, path
    page.open(f"http://127.0.0.1:{stage.ports['admin']}/")
    page.type("token", "wrong")
    page.key("Enter")
    page.see("#alerts", "didn't accept")
    page.inspect("sign-in")
    page.type("token", TOKEN)
    page.key("Enter")
    page.see("#live", "Live")


def a_paused_job_is_found_and_explained(page, stage):
    page.see("tr", "127.0.0.11", "PUT /docs/report.pdf", "3 times", "highest 34", "127.0.0.12")
    page.inspect("refusals")
    search(page, "report", rows=1)
    assert "412" in run_copied(page, stage, 11)
    page.press(action("Explain", 11))
    page.see("dialog", "sent token 33, but 127.0.0.12", "Start the job again", "33 (integer)")
    page.inspect("explain")
    page.press("dialog a", "share/docs")
    page.see(".timeline li", "127.0.0.12 took over with token 34", "current")
    page.inspect("fence")


def refusals_of_all_protocols_are_explained(page, stage):
    page.press("nav a", "Refusals")
    for client, text in [(31, "orders:17, written"), (32, 'user "app"'), (33, "Nothing was sent"), (34, "every session")]:
        page.press(action("Explain", client))
        page.see("dialog", text)
        page.key("Escape")
    assert "pg/ledger" in run_copied(page, stage, 32)


def hostile_text_arrives_live_and_stays_text(page, stage):
    page.see(action("Explain", 11), then="found.focus()")
    stage.put(66, "/%3Cimg%20src=x%3E%E2%80%AE/';touch$IFS'hacked';'")
    page.see("tr", "share/<img src=x>\\u{202e}")
    page.see(action("Explain", 11) + ":focus")
    assert not page.run("document.querySelectorAll('main img').length")
    assert "HTTP/1.1 4" in run_copied(page, stage, 66)
    assert not (stage.folder / "hacked").exists()
    page.run("delete Navigator.prototype.clipboard")
    page.press(action("Copy", 11))
    page.see("dialog pre", "Fencing-Token: 33")
    page.key("Escape")


def statements_are_shown_and_a_read_that_shut_out_a_writer_is_explained(page, stage):
    def ask(client, method, path, token, holder, lock):
        fields = {"Fencing-Token": token, "Fencing-Holder": holder, "Fencing-Lock": lock}
        return stage.status("http", method, path, fields, client)

    writer, reader = "host=worker-3,pid=4711,program=ingest", "host=<img src=x>,program=report"
    assert ask(51, "PUT", "/raw/a", "10", writer, "tables/raw") == 204
    assert ask(52, "GET", "/raw/a", "20", reader, "tables/report") == 204
    assert ask(51, "PUT", "/raw/a", "10", writer, "tables/raw") == 412
    assert ask(53, "PUT", "/table-raw/a", "20", "x" * 999, "tables/report") == 403
    page.see("tr", f"says: {writer} · lock tables/raw", "127.0.0.52 by a read", f"says: {reader}")
    page.press(action("Explain", 53))
    page.see("dialog", "The token belongs to another lock", "tables/raw", "lock tables/report", "several “--lock”")
    page.key("Escape")
    page.see(action("Copy command", 53))
    page.inspect("statements")
    page.press(action("Explain", 51))
    page.see("dialog", "A read has raised the mark", "to 20 by a read", f"says: {reader}", "under “locks:”")
    page.inspect("read")
    page.press("dialog a", "share/raw")
    page.see(".timeline li", "127.0.0.52 raised the mark to 20 by a read", f"says: {reader}")
    page.see(".timeline li", "127.0.0.51 took over with token 10", f"says: {writer}")
    assert not page.run("document.querySelectorAll('main img, dialog img').length")
    page.press("nav a", "Refusals")


def updates_can_be_paused(page, stage):
    page.press("#pause")
    page.see("#live", "Paused")
    stage.put(67, "/docs/a", 1)
    page.press("#pause", "Resume")
    page.press("td a", "127.0.0.67")
    page.see("tbody tr:only-child", "127.0.0.67")
    page.see("select", then="found.value = 'true'; found.dispatchEvent(new Event('change'))")
    page.see("#content", "no such refusal")


def fences_show_waits_and_turns(page, stage):
    page.press("nav a", "Fences")
    page.see("section", "A new holder waits", "share/exports")
    page.see("[data-label='In doubt'] .badge", "1")
    page.see("tr", "share/billing", "in turns")
    page.inspect("fences")
    page.press("a", "Next page")
    page.see("tr", "share/team-49")
    search(page, "BILL", rows=1)
    page.press("td a", "share/billing")
    page.see(".notice", "127.0.0.21 and 127.0.0.22")
    page.inspect("turns")


def lowering_needs_a_reason_and_the_name(page, stage):
    page.press("nav a", "Fences")
    page.press("td a", "share/photos")
    page.see(".tiles", str(2**53 + 1))
    page.press("button", "Lower the mark")
    for reason, name in [(" ", "share/photos"), ("A test sent a made-up token", "share/photo")]:
        page.type("reason", reason)
        page.type("name", name)
        page.see(".danger:disabled")
    page.type("name", "share/photos")
    page.type("token", str(2**53 + 2))
    page.key("Enter")
    page.see("dialog", "must be lower")
    page.inspect("lower")
    page.type("token", str(2**53))
    page.key("Enter")
    page.see(".timeline li", f"set the mark to {2**53}", "made-up token")
    page.wait("!document.querySelector('dialog').open")
    assert stage.put(24, "/photos/a", 2**53) == 204
    page.press("button", "Raise the mark")
    page.type("token", str(2**64 - 1))
    page.type("name", "share/photos")
    page.key("Enter")
    page.see(".timeline li", f"an operator raised the mark to {2**64 - 1}")
    page.wait("!document.querySelector('dialog').open")


def a_token_that_nothing_compares_is_shown_with_the_nearest_rule(page, stage):
    stage.send(35, "redis", b"FENCE 33\r\nSET order:<img> late\r\n")
    page.see("#alerts", "passed without a fence", "set order:<img>", "nearest rule, orders", "orders:{id}*")
    page.inspect("warning")


def rules_show_what_enforcing_would_refuse(page, stage):
    page.press("nav a", "Rules")
    page.see("tr", "backups", "Never matched")
    page.see("tr", "logs", "would have refused 1 of 3 requests")
    page.inspect("rules")
    page.press("button", "Try a request on shop")
    page.type("words", "database=shop user=app")
    page.type("token", "5")
    page.key("Enter")
    page.see("dialog", "mysql/shop", "compared")
    page.key("Escape")
    page.press("[data-label='Would refuse'] a")
    page.see("tbody tr:only-child", "logs/web", "Only observed")


def the_system_shows_what_is_down(page, stage):
    page.press("nav a", "System")
    page.see("tr", "files", "reachable")
    page.see("tr", "ledger", "nothing listens there")
    page.see("tr", "jobs", "failing")
    page.see("tr", "tables/{id}", "check lock names", "no service to ask")
    page.see("tr", "share/photos", "made-up token")
    page.inspect("system")
    (stage.folder / "redis").unlink()
    page.press("button", "Check again")
    page.see("tr", "cache", "failing")


def tokens_that_went_back_are_named_with_their_cure(page, stage):
    assert [stage.put(61, "/restored/a", token) for token in (9, 5)] == [204, 412]
    page.see("#alerts", "went back", "reset-service terms")
    page.see("tr", "terms", "the mark of share/restored is 9")
    assert stage.put(61, "/restored/a", 5) == 412
    page.press("nav a", "Refusals")
    page.see("tr", "/restored/a", "2 times")
    page.press(action("Explain", 61))
    page.see("dialog", "tokens went back", "reset-service")
    page.key("Escape")


def the_page_outlasts_a_crash_and_signs_out(page, stage):
    stage.gate.kill()
    stage.gate.wait()
    page.see("#live", "Offline")
    stage.start_gate()
    page.see("#alerts", "The last stop wasn't clean")
    page.press("#sign-out")
    page.see("h1", "Sign in")
    assert page.run("sessionStorage.length") == 0


def traffic_shows_its_kinds_when_empty_and_with_hundreds(page, stage):
    page.press("nav a", "Traffic")
    page.see("tr", "PUT /logs/{id}", "would refuse: stale-token", "127.0.0.23")
    page.see("tr", "SET orders:{id}*", "has refused: missing-token")
    page.run("window.confirm = () => true")
    page.press("button", "Begin a new report")
    page.wait("document.querySelectorAll('tbody tr').length === 0")
    page.see(".notice", "Not ready to enforce", "no write with a valid token")
    page.see(".empty", "no request was observed", "watched")
    page.inspect("traffic-empty")
    stage.put(23, "/logs/7", 9)
    stage.put(23, "/logs/batch", 9)
    page.see(".notice", "look unlike logs/7: logs/batch")
    for first, second in itertools.product("abcdefghijklmnopqrst", "abcdefghijklmnopqrstuvwxy"):
        assert stage.status("watched", "PUT", f"/api/{first}{second}/7/items") == 204
    assert stage.status("watched", "PUT", "/<img%20src=x>/" + "long-name-" * 6) == 204
    page.see("p", "The first 50 of 501 rows")
    page.see(".notice", "watched: enforcing refuses 501 requests (unmatched-write)")
    page.see("h1", then="found.focus()")
    page.inspect("traffic")
    page.press("a", "Show all")
    page.wait("document.querySelectorAll('tbody tr').length === 502")
    search(page, "IMG", 1)
    assert not page.run("document.querySelectorAll('main img').length")
    page.press("a", "Latest of these refusals")
    page.see("tr", "PUT /", "unmatched-write", "Only observed")


def action(label, client):
    return f"button[aria-label^='{label}'][aria-label$='127.0.0.{client}']"


def search(page, text, rows):
    page.type("search", text)
    page.key("Enter")
    page.wait(f"document.querySelectorAll('tbody tr').length === {rows}")


def run_copied(page, stage, client):
    page.run("navigator.clipboard.writeText('')")
    page.press(action("Copy", client))
    page.wait("navigator.clipboard.readText()")
    environment = {"PATH": f"{os.path.dirname(stage.program)}:{os.environ['PATH']}"}
    command = page.run("navigator.clipboard.readText()")
    return subprocess.run(command, shell=True, cwd=stage.folder, env=environment, capture_output=True, text=True).stdout


STEPS = [
    only_the_right_token_shows_data,
    a_paused_job_is_found_and_explained,
    refusals_of_all_protocols_are_explained,
    hostile_text_arrives_live_and_stays_text,
    statements_are_shown_and_a_read_that_shut_out_a_writer_is_explained,
    updates_can_be_paused,
    fences_show_waits_and_turns,
    lowering_needs_a_reason_and_the_name,
    rules_show_what_enforcing_would_refuse,
    a_token_that_nothing_compares_is_shown_with_the_nearest_rule,
    traffic_shows_its_kinds_when_empty_and_with_hundreds,
    the_system_shows_what_is_down,
    tokens_that_went_back_are_named_with_their_cure,
    the_page_outlasts_a_crash_and_signs_out,
]


def main():
    with contextlib.ExitStack() as cleanup:
        folder = cleanup.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
        stage = Stage(os.path.abspath(sys.argv[1]), folder, cleanup)
        stage.play_incident()
        page = cleanup.enter_context(contextlib.closing(Browser(folder)))
        for step in STEPS:
            step(page, stage)
            assert not page.errors, f"{step.__name__}: {page.errors}"


if __name__ == "__main__":
    main()
