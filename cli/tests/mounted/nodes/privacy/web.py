"""Prints the answer to one HTTP request: web.py METHOD URL [FILE_WITH_S3_KEY [CANNED_ACL]]."""

import datetime
import hashlib
import hmac
import http.client
import sys
import urllib.parse
from pathlib import Path


def sign(method, url, headers, key_file):
    exported = dict(word.split("=", 1) for word in key_file.read_text().split() if "=" in word)
    now = datetime.datetime.now(datetime.timezone.utc).strftime("%Y%m%dT%H%M%SZ")
    headers.update({"x-amz-content-sha256": "UNSIGNED-PAYLOAD", "x-amz-date": now})
    names = ";".join(sorted(headers))
    lines = "".join(f"{name}:{headers[name]}\n" for name in sorted(headers))
    request = "\n".join([method, url.path, url.query, lines, names, "UNSIGNED-PAYLOAD"])
    scope = f"{now[:8]}/us-east-1/s3/aws4_request"
    text = "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256(request.encode()).hexdigest()])
    signature = f"AWS4{exported['AWS_SECRET_ACCESS_KEY']}".encode()
    for part in [*scope.split("/"), text]:
        signature = hmac.digest(signature, part.encode(), "sha256")
    credential = f"Credential={exported['AWS_ACCESS_KEY_ID']}/{scope}"
    fields = f"{credential}, SignedHeaders={names}, Signature={signature.hex()}"
    headers["authorization"] = f"AWS4-HMAC-SHA256 {fields}"


def main(method, address, key_file=None, acl=None):
    url = urllib.parse.urlsplit(address)
    headers = {"host": url.netloc, **({"x-amz-acl": acl} if acl else {})}
    if key_file:
        sign(method, url, headers, Path(key_file))
    connection = http.client.HTTPConnection(url.netloc)
    body = sys.stdin.buffer.read() if method == "PUT" else None
    connection.request(method, url._replace(scheme="", netloc="").geturl(), body, headers)
    response = connection.getresponse()
    print(response.read().decode())
    return response.status != 200


sys.exit(main(*sys.argv[1:]))
