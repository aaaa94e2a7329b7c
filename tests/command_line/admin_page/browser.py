"""Drives a headless Chromium by its DevTools protocol, over two pipes. Each step waits for its condition."""

import base64
import json
import os
import select
import shutil
import signal
import subprocess

from harness import wait_until

PATIENCE = 90
LOOKS = [("phone", 390, "light"), ("dark", 1024, "dark"), ("light", 1280, "light")]
FLAGS = """--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking --disable-sync
    --disable-component-update --disable-dev-shm-usage --no-proxy-server --remote-debugging-pipe""".split()


class Browser:
    def __init__(self, folder):
        program = shutil.which(os.environ.get("CHROMIUM", "chromium"))
        assert program, "chromium is missing. Run .ci/setup, or put its path into CHROMIUM"
        # The sandbox works neither for root nor without namespaces. The browser opens only the test's own pages.
        flags = [*FLAGS, f"--user-data-dir={folder}/browser", "--no-sandbox"]
        # Chromium reads commands from descriptor 3 and answers on 4.
        command = ["sh", "-c", 'exec "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1', "sh", program, *flags, "about:blank"]
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0, start_new_session=True
        )
        self.unread, self.last_id, self.session = b"", 0, {}
        # Exceptions of scripts, and violations of the Content-Security-Policy.
        self.errors = []
        self.call("Browser.grantPermissions", permissions=["clipboardReadWrite", "clipboardSanitizedWrite"])
        target = self.call("Target.createTarget", url="about:blank")
        self.session = self.call("Target.attachToTarget", flatten=True, **target)
        self.call("Runtime.enable")
        self.call("Log.enable")
        self.call("Emulation.setFocusEmulationEnabled", enabled=True)
        self.emulate(1280, "light")

    def close(self):
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def call(self, method, **params):
        self.last_id += 1
        message = {"id": self.last_id, "method": method, "params": params, **self.session}
        self.process.stdin.write(json.dumps(message).encode() + b"\0")
        while (message := self.receive()).get("id") != self.last_id:
            source = message.get("params", {}).get("entry", {}).get("source")
            if message.get("method") == "Runtime.exceptionThrown" or source in ("security", "javascript"):
                self.errors.append(message)
        assert "result" in message, message
        return message["result"]

    def receive(self):
        while b"\0" not in self.unread:
            assert select.select([self.process.stdout], [], [], PATIENCE)[0], "chromium doesn't answer"
            piece = self.process.stdout.read(1 << 16)
            assert piece, "chromium has ended"
            self.unread += piece
        message, self.unread = self.unread.split(b"\0", 1)
        return json.loads(message)

    def open(self, url):
        self.call("Page.navigate", url=url)
        # A script that starts before the new document is there would be lost with the old one.
        wait_until(url, lambda: self.call("Target.getTargetInfo")["targetInfo"]["title"].endswith("fencegate"), PATIENCE)

    def run(self, script):
        answer = self.call("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in answer, answer
        return answer["result"].get("value")

    def wait(self, script):
        wait_until(lambda: f"{script}\n{self.run('document.body.innerText')}\n{self.errors}", lambda: self.run(script), PATIENCE, 0.03)

    def see(self, selector, *texts, then=""):
        """Waits for a visible element with all these texts. The script `then` knows it as `found`."""
        self.wait(f"""(() => {{
            const found = [...document.querySelectorAll({json.dumps(selector)})].find((one) =>
                one.checkVisibility() && {json.dumps(texts)}.every((text) => one.textContent.includes(text)));
            if (found) {{ {then} }}
            return Boolean(found);
        }})()""")

    def press(self, selector, *texts):
        """Uses a link or a button by the keyboard."""
        self.see(selector, *texts, then="found.focus()")
        self.key("Enter")

    def type(self, name, text):
        self.see(f"[name={name}]", then="found.focus(); found.select()")
        self.call("Input.insertText", text=text)

    def key(self, key):
        code, text = {"Enter": (13, "\r"), "Escape": (27, "")}[key]
        self.call("Input.dispatchKeyEvent", type="keyDown", key=key, windowsVirtualKeyCode=code, text=text)
        self.call("Input.dispatchKeyEvent", type="keyUp", key=key, windowsVirtualKeyCode=code)

    def emulate(self, width, scheme):
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=900, deviceScaleFactor=1, mobile=False)
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def inspect(self, name):
        """Checks that the screen fits a phone, and that a screen reader has a name for each control."""
        controls = ("button", "link", "textbox", "searchbox", "combobox", "table", "dialog")
        for node in self.call("Accessibility.getFullAXTree")["nodes"]:
            if not node["ignored"] and node["role"]["value"] in controls:
                assert node["name"]["value"], f"{name}: no name for {node}"
        for look, width, scheme in LOOKS:
            self.emulate(width, scheme)
            self.wait("[...document.querySelectorAll('html, dialog')].every((e) => e.scrollWidth <= e.clientWidth)")
            if folder := os.environ.get("FENCEGATE_SCREENSHOTS"):
                with open(f"{folder}/{name}-{look}.png", "wb") as file:
                    file.write(base64.b64decode(self.call("Page.captureScreenshot")["data"]))
