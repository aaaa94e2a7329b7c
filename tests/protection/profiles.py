"""Compares the keys that `fencegate init` signs with, and those that botocore finds: profiles.py PROGRAM.

It needs a network that has only loopback.
"""

import os
import subprocess
import sys
import tempfile
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from unittest import mock

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.exceptions import BotoCoreError
from botocore.session import Session

A = "aws_access_key_id = A\naws_secret_access_key = secret-a\n"
B = "aws_access_key_id = B\naws_secret_access_key = secret-b\n"
DEFAULT = "[default]\n" + A
JOB = {"AWS_PROFILE": "job"}
VARIABLES = {"AWS_ACCESS_KEY_ID": "V", "AWS_SECRET_ACCESS_KEY": "secret-v"}
PROCESS = """credential_process = echo '{"Version": 1, "AccessKeyId": "P", "SecretAccessKey": "secret-p"}'\n"""


def case(credentials=None, config=None, variables=None, files=None):
    return {".aws/credentials": credentials, ".aws/config": config, **(files or {})}, variables or {}


SAME_KEYS = [
    case(DEFAULT),
    case("[default]\nAWS_ACCESS_KEY_ID=A\nAws_Secret_Access_Key=secret-a"),
    case("[default] # mine\n" + A),
    case("; mine\n\n[default];x\n# aws_access_key_id = B\n" + A),
    case("[default]\naws_access_key_id: A\naws_secret_access_key : se=cr:et # a;b\n"),
    case(DEFAULT.replace("secret-a", '"secret-a"')),
    case(DEFAULT.replace("\n", "\r\n")),
    case(DEFAULT.replace("\n", "\r")),
    case(DEFAULT.replace("aws_", "\taws_").replace(" = ", "\t=\u00a0")),
    case("[default]\ns3 =\n  aws_access_key_id = B\n\n  # c\n  x = y\n" + A),
    case("[default]\nregion = us-east-1\nnote = one\n  [job]\n" + A),
    case("[DEFAULT]\n" + A + "[default]\n"),
    case("[job]\naws_access_key_id = B\n[DEFAULT]\n" + A, variables=JOB),
    case(DEFAULT + "aws_session_token = T\n"),
    case(DEFAULT + "aws_session_token = T\naws_security_token = U\n"),
    case(DEFAULT, "[default]\n" + B + "aws_session_token = T\n"),
    case("[default]\naws_secret_access_key = secret-a\n", "[default]\n" + B),
    case(DEFAULT + "[job]\n" + B, variables=JOB),
    case(DEFAULT + "[job]\n" + B, variables={"AWS_DEFAULT_PROFILE": "job"}),
    case(DEFAULT + "[job]\n" + B, variables={"AWS_DEFAULT_PROFILE": "job", **JOB}),
    case("[profile job]\n" + A, "[profile job]\n" + B, JOB),
    case(None, "[job]\n" + A + "[profile  job]\n" + B, JOB),
    case(None, '[profile "my job"]\n' + A, {"AWS_PROFILE": "my job"}),
    case("[my job]\n" + A, None, {"AWS_PROFILE": "my job"}),
    case(None, DEFAULT + "[profile default]\n" + B),
    case(None, "[profile default]\n" + B + DEFAULT),
    case(DEFAULT, "[default]\n" + PROCESS),
    case("[default]\n" + PROCESS, DEFAULT),
    case(DEFAULT, "[default]\nsso_start_url = x\n[profile other]\nrole_arn = r\n"),
    case(DEFAULT + "[job]\n" + B, variables=VARIABLES | JOB),
    case(variables=VARIABLES | {"AWS_SECURITY_TOKEN": "T"}),
    case(DEFAULT, variables={"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": "secret-v"}),
    case(variables={"AWS_SHARED_CREDENTIALS_FILE": "~/keys"}, files={"keys": DEFAULT}),
    case(variables={"AWS_CONFIG_FILE": "$HOME/${NAME}", "NAME": "keys"}, files={"keys": DEFAULT}),
    case(files={".boto": "[Credentials]\n" + A}),
    case(),
    case(None, "[default]\nregion = us-east-1\n"),
    case(DEFAULT, variables={"AWS_SHARED_CREDENTIALS_FILE": "/dev/null"}),
]

# Each case has some words of its message.
STOPS = [
    ("credentials:1: the file begins with a byte order mark", case("\ufeff" + DEFAULT)),
    ("save it as UTF-8", case(DEFAULT.encode("utf-16"))),
    ("write [default] above", case(A)),
    ("credentials:4: the file has this heading twice", case(DEFAULT + DEFAULT)),
    ("this key twice", case(DEFAULT + "AWS_ACCESS_KEY_ID = B\n")),
    ("config:2: the line is neither", case(DEFAULT, "[default]\nsecret-b\n")),
    ("join the two lines", case(DEFAULT.replace("= A", "=\n  A"))),
    ("half a pair", case("[default]\naws_access_key_id = A\n", "[default]\n" + B)),
    ("half a pair", case(DEFAULT.replace("aws_access_key_id", "aws_access_key"))),
    ("half a pair", case(DEFAULT.replace("aws_secret", "  aws_secret"))),
    ("half a pair", case(DEFAULT.replace("secret-a", ""))),
    ("set both", case(DEFAULT, variables={"AWS_ACCESS_KEY_ID": "V"})),
    ("set both", case(variables={"AWS_SECRET_ACCESS_KEY": "secret-v"})),
    ("has quotes", case(DEFAULT.replace("= A", '= "A"'))),
    ("a comment", case(DEFAULT.replace("= A", "= A # mine"))),
    ("an indented line", case(DEFAULT + "  region = us-east-1\n")),
    ("doesn't exist", case(DEFAULT, variables=JOB)),
    ("doesn't exist", case("[profile job]\n" + A, variables=JOB)),
    ("doesn't exist", case(None, "[job]\n" + A, JOB)),
    ("doesn't exist", case(variables={"AWS_SHARED_CREDENTIALS_FILE": "typo"})),
    ("can't be read", case(variables={"AWS_CONFIG_FILE": "/"})),
    ("credentials:1 has some", case("[job]\n" + A)),
    ("credentials:1 has some", case("[Default]\n" + A)),
    ("credentials:1 has some", case("[DEFAULT]\n" + A)),
    ("credentials:1 has some", case("[ default ]\n" + A)),
    ("credentials:1 has some", case("[default] # not [job]\n" + A)),
    ("unset one", case(DEFAULT + "[job]\n" + B, variables={"AWS_DEFAULT_PROFILE": "default", **JOB})),
    ("by source_profile", case(DEFAULT, "[default]\nrole_arn = r\nsource_profile = default\n")),
    ("by credential_source", case(None, "[default]\nrole_arn = r\ncredential_source = Environment\n")),
    ("by sso_account_id", case(DEFAULT, "[default]\nsso_session = s\nsso_account_id = 1\nsso_role_name = r\n")),
    ("by login_session", case(None, "[default]\nlogin_session = s\n")),
    ("by AWS_CONTAINER", case(variables={"AWS_CONTAINER_CREDENTIALS_FULL_URI": "http://127.0.0.1:1/"})),
]


class Store(BaseHTTPRequestHandler):
    """Refuses all keys, so that `init` ends early."""

    signed = None

    def do_GET(self):
        is_signed = "Authorization" in self.headers
        if is_signed:
            Store.signed = self.command, self.path, self.headers
        body = f"<Error><Code>{'InvalidAccessKeyId' if is_signed else 'NoSuchBucket'}</Code></Error>".encode()
        self.send_response(403)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    do_HEAD = do_OPTIONS = do_GET

    def log_message(self, *_):
        pass


def prepare(home, files, variables):
    (home / ".aws").mkdir()
    for name, text in files.items():
        if text is not None:
            (home / name).write_bytes(text if isinstance(text, bytes) else text.encode())
    return {"HOME": str(home), "PATH": "/usr/bin:/bin", "AWS_EC2_METADATA_DISABLED": "true", **variables}


def keys_of_botocore(environment):
    with mock.patch.dict(os.environ, environment, clear=True):
        try:
            return Session().get_credentials()
        except BotoCoreError as error:
            raise AssertionError(f"botocore refuses this: {error}") from error


def is_signed_with(keys):
    if keys is None or Store.signed is None:
        return keys is None and Store.signed is None
    method, path, fields = Store.signed
    authorization = fields["Authorization"]
    names = authorization.split("SignedHeaders=")[1].split(",")[0].split(";")
    request = AWSRequest(method, f"http://{fields['Host']}{path}", {name: fields[name] for name in names})
    request.context["timestamp"] = fields["X-Amz-Date"]
    signer = S3SigV4Auth(keys, "s3", "us-east-1")
    signature = signer.signature(signer.string_to_sign(request, signer.canonical_request(request)), request)
    has_keys = f"Credential={keys.access_key}/" in authorization and authorization.endswith(signature)
    return has_keys and fields["X-Amz-Security-Token"] == keys.token


def is_right(url, words, files, variables):
    with tempfile.TemporaryDirectory() as home:
        environment = prepare(Path(home), files, variables)
        Store.signed = None
        command = [sys.argv[1], "init", url]
        init = subprocess.run(command, env=environment, cwd=home, capture_output=True, text=True, check=False)
        if words:
            is_as_wanted = words in init.stderr and Store.signed is None
        else:
            is_as_wanted = "the store answers" in init.stderr and is_signed_with(keys_of_botocore(environment))
    if is_as_wanted and init.returncode == 1 and "secret-" not in init.stderr:
        return True
    print(f"wanted {words or 'the keys of botocore'}: {files} {variables}\n    {init.stderr.strip()}")
    return False


def main():
    assert len(Path("/proc/net/route").read_text().splitlines()) <= 1, "run this in `unshare -rn`"
    store = HTTPServer(("127.0.0.1", 0), Store)
    threading.Thread(target=store.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{store.server_port}/bucket"
    results = [is_right(url, words, *one) for words, one in [(None, one) for one in SAME_KEYS] + STOPS]
    print(f"{sum(results)} of {len(results)} cases are right")
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
