"""Roles at MinIO's own STS, for the sandbox of hosts.py. This module plays the OpenID provider and the kubelet.

    roles = start_minio_with_roles("lake")      # in place of servers.start_minio
    roles["job"].exports()                      # a shell line that gives a job its web identity
    roles["gate"].command                       # a program for credential_process

Each role has a policy of MinIO with the same name, which allows all of S3. A role's keys expire with the token for which
they were given, unless the client asks for a duration. So `seconds` makes keys that the store soon refuses.
"""

import base64
import hashlib
import json
import os
import subprocess
import threading
import time
from unittest import mock

from hosts import GATE, STORE, sh, start, until
from servers import start_minio
from setting import DATA

URL = "http://store:9000"
ISSUER = "http://127.0.0.1:9100"
FOLDER = DATA / "sts"
ASK = """#!/bin/sh -e
ANSWER=$(curl -sSf {url} -d Action=AssumeRoleWithWebIdentity -d Version=2011-06-15 -d RoleArn={arn} -d WebIdentityToken=$(cat {token}))
printf '{{"Version": 1'
for NAME in AccessKeyId SecretAccessKey SessionToken Expiration; do
    VALUE=${{ANSWER#*<$NAME>}}
    printf ', "%s": "%s"' $NAME "${{VALUE%%<*}}"
done
echo '}}'
"""


class Role:
    def __init__(self, name, seconds):
        self.name, self.seconds = name, seconds
        self.arn = f"arn:minio:iam:::role/{encoded(hashlib.sha1(name.encode()).digest())}"
        self.token_file, self.command = FOLDER / f"{name}.token", FOLDER / f"{name}-keys"
        self.command.write_text(ASK.format(url=URL, arn=self.arn, token=self.token_file))
        self.command.chmod(0o755)
        self.is_revoked, self.writing = False, threading.Lock()
        self.write_token()

    def exports(self):
        identity = f"AWS_ROLE_ARN={self.arn} AWS_WEB_IDENTITY_TOKEN_FILE={self.token_file}"
        return f"export {identity} AWS_ENDPOINT_URL_STS={URL} AWS_REGION=us-east-1 AWS_EC2_METADATA_DISABLED=true\n"

    def keys(self):
        """New keys, with the names that credential_process has for them."""
        return json.loads(sh(GATE, str(self.command)))

    def revoke(self, is_revoked=True):
        """From now on the token is one that STS refuses."""
        self.is_revoked = is_revoked
        self.write_token()

    def write_token(self):
        with self.writing:
            audience = "nobody" if self.is_revoked else self.name
            claims = {"iss": ISSUER, "sub": self.name, "aud": audience, "exp": int(time.time()) + self.seconds}
            text = ".".join(encoded(json.dumps(part).encode()) for part in [{"alg": "RS256", "kid": "one"}, claims])
            signature = openssl("dgst", "-sha256", "-sign", "key", text=text)
            (new := self.token_file.with_suffix(".new")).write_text(f"{text}.{encoded(signature)}")
            new.replace(self.token_file)

    def keep_token_fresh(self):
        while True:
            time.sleep(self.seconds / 16)
            self.write_token()


def start_minio_with_roles(*buckets, names=("job", "gate"), seconds=3600):
    start_provider()
    roles = {name: Role(name, seconds) for name in names}
    variables = {}
    for name, role in roles.items():
        settings = {"CONFIG_URL": f"{ISSUER}/configuration", "CLIENT_ID": name, "ROLE_POLICY": name}
        variables |= {f"MINIO_IDENTITY_OPENID_{key}_{name.upper()}": value for key, value in settings.items()}
        threading.Thread(target=role.keep_token_fresh, daemon=True).start()
    with mock.patch.dict(os.environ, variables):
        start_minio(*buckets)
    statement = {"Effect": "Allow", "Action": ["s3:*"], "Resource": ["arn:aws:s3:::*"]}
    (FOLDER / "policy").write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    for name, role in roles.items():
        until(GATE, f"mc admin policy create store {name} {FOLDER}/policy && {role.command}")
    return roles


def start_provider():
    (public := FOLDER / "public").mkdir(parents=True)
    openssl("genrsa", "-out", "key", "2048")
    modulus = bytes.fromhex(openssl("rsa", "-in", "key", "-noout", "-modulus").decode().split("=")[1])
    key = {"kty": "RSA", "alg": "RS256", "kid": "one", "e": "AQAB", "n": encoded(modulus)}
    (public / "keys").write_text(json.dumps({"keys": [key]}))
    (public / "configuration").write_text(json.dumps({"issuer": ISSUER, "jwks_uri": f"{ISSUER}/keys"}))
    start(STORE, f"python3 -m http.server -b 127.0.0.1 -d {public} 9100")
    until(STORE, f"curl -f {ISSUER}/keys")


def openssl(*words, text=""):
    return subprocess.run(["openssl", *words], input=text.encode(), cwd=FOLDER, capture_output=True, check=True).stdout


def encoded(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")
