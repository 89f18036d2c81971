"""Creates the container `archive` in an Azurite on loopback. Prints a token that may list, read and write, but not delete.

The arguments are the endpoint, the account's name and its key.
"""

import base64
import hashlib
import hmac
import sys
import urllib.parse
import urllib.request

endpoint, account, key = sys.argv[1:]


def token(rights):
    fields = {"sp": rights, "ss": "b", "srt": "sco", "st": "", "se": "2099-01-01T00:00:00Z", "sip": "", "spr": "", "sv": "2019-12-12"}
    signed = "\n".join([account, *fields.values(), ""]).encode()
    fields["sig"] = base64.b64encode(hmac.digest(base64.b64decode(key), signed, hashlib.sha256)).decode()
    return urllib.parse.urlencode({name: value for name, value in fields.items() if value})


request = urllib.request.Request(f"{endpoint}/archive?restype=container&{token('cw')}", method="PUT")
urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request)
print(token("rwlc"), flush=True)
print("created", flush=True)
