"""An S3 of its own on loopback, with the bucket `archive`. Says its port, then serves until it is killed.

With the argument `careless` it passes over If-None-Match, as some stores do, and overwrites.
With `locked` it refuses an upload without a checksum header, as Amazon does in a bucket with Object Lock.
Its second bucket, `google`, speaks Google's dialect to a key that may create and read objects, but may not delete or overwrite them.
"""

import logging
import sys
import urllib.request

from moto.moto_server.werkzeug_app import DomainDispatcherApplication
from moto.s3.models import s3_backends
from moto.server import ThreadedMotoServer

if "careless" in sys.argv[1:]:
    careful = DomainDispatcherApplication.__call__

    def careless(self, environ, start_response):
        environ.pop("HTTP_IF_NONE_MATCH", None)
        return careful(self, environ, start_response)

    DomainDispatcherApplication.__call__ = careless
if "locked" in sys.argv[1:]:
    unlocked = DomainDispatcherApplication.__call__

    def locked(self, environ, start_response):
        is_upload = environ["REQUEST_METHOD"] == "PUT" and environ["PATH_INFO"] not in ("/archive", "/google")
        if is_upload and not any(name.startswith(("HTTP_CONTENT_MD5", "HTTP_X_AMZ_CHECKSUM_")) for name in environ):
            start_response("400 Bad Request", [])
            return [b"<Error><Code>InvalidRequest</Code></Error>"]
        return unlocked(self, environ, start_response)

    DomainDispatcherApplication.__call__ = locked
amazon = DomainDispatcherApplication.__call__


def google(self, environ, start_response):
    if not environ["PATH_INFO"].startswith("/google"):
        return amazon(self, environ, start_response)
    # Moto takes a request without Amazon's signature for an anonymous one.
    environ["HTTP_AUTHORIZATION"] = "AWS4-HMAC-SHA256 Credential=id/20270101/us-east-1/s3/aws4_request, SignedHeaders=host, Signature=0"
    for name in ("RAW_URI", "REQUEST_URI"):
        path, mark, query = environ[name].partition("?")
        environ[name] = path.replace("%2F", "/") + mark + query
    method, key, query = environ["REQUEST_METHOD"], environ["PATH_INFO"].removeprefix("/google/"), environ["QUERY_STRING"]
    writes_object = (method == "PUT" and not query) or (method == "POST" and "uploadId" in query)
    buckets = s3_backends["123456789012"]["aws"].buckets
    exists = "google" in buckets and key in buckets["google"].keys
    if writes_object and exists and environ.get("HTTP_X_GOOG_IF_GENERATION_MATCH") == "0":
        status = "412 Precondition Failed"
    elif (writes_object and exists) or (method == "DELETE" and not query):
        status = "403 Forbidden"
    else:
        return amazon(self, environ, start_response)
    environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0))
    start_response(status, [])
    return [b"<Error><Code>AccessDenied</Code></Error>" if status.startswith("403") else b""]


DomainDispatcherApplication.__call__ = google
logging.getLogger("werkzeug").setLevel(logging.ERROR)
server = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
server.start()
_, port = server.get_host_and_port()
for bucket in ("archive", "google"):
    urllib.request.urlopen(urllib.request.Request(f"http://127.0.0.1:{port}/{bucket}", method="PUT"))
print(port, flush=True)
print("serving", flush=True)
server._thread.join()
