"""An S3 of its own on loopback, with one bucket. Says its port, then serves until it is killed.

With the argument `careless` it passes over If-None-Match, as some stores do, and overwrites.
With `locked` it refuses an upload without a checksum header, as Amazon does in a bucket with Object Lock.
"""

import logging
import sys
import urllib.request

from moto.moto_server.werkzeug_app import DomainDispatcherApplication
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
        is_upload = environ["REQUEST_METHOD"] == "PUT" and environ["PATH_INFO"] != "/archive"
        if is_upload and not any(name.startswith(("HTTP_CONTENT_MD5", "HTTP_X_AMZ_CHECKSUM_")) for name in environ):
            start_response("400 Bad Request", [])
            return [b"<Error><Code>InvalidRequest</Code></Error>"]
        return unlocked(self, environ, start_response)

    DomainDispatcherApplication.__call__ = locked
logging.getLogger("werkzeug").setLevel(logging.ERROR)
server = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
server.start()
_, port = server.get_host_and_port()
urllib.request.urlopen(urllib.request.Request(f"http://127.0.0.1:{port}/archive", method="PUT"))
print(port, flush=True)
print("serving", flush=True)
server._thread.join()
