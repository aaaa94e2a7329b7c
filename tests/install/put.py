"""Writes with the installed library, under a lock that has the given token, and prints the status: URL TOKEN DATA."""

import sys
from contextlib import nullcontext
from http.client import HTTPConnection
from urllib.parse import urlsplit

from fencegate import FencedError, Fences, Reason

url, token, data = urlsplit(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
fences = Fences(lambda name, wait: nullcontext(token), headers_only=True)
try:
    with fences.hold("folder/scratch"):
        connection = HTTPConnection(url.netloc, timeout=30)
        connection.request("PUT", url.path, data, fences.headers())
        response = connection.getresponse()
        fences.check(response.headers)
    assert response.status < 300, f"the library has not noticed the status {response.status}"
except FencedError as error:
    assert error.reason is Reason.STALE_TOKEN, error
print(response.status)
