"""Opens HTTP/2 connections with 250 stalled requests each, and checks that the sixth is refused. Arguments: IP NAME."""

import socket
import ssl
import sys

HEADERS = 1
SETTINGS = 4
END_STREAM_AND_HEADERS = 5


def frame(kind, flags, stream, payload):
    return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload


address, name = sys.argv[1:]
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.check_hostname = False
context.verify_mode = ssl.CERT_NONE
context.set_alpn_protocols(["h2"])

# HPACK for `GET https://NAME/`.
request = bytes([0x82, 0x87, 0x84, 0x01, len(name)]) + name.encode()
# With an initial window of zero, the proxy can never send a response's body.
attack = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0, bytes([0, 4, 0, 0, 0, 0]))
for stream in range(1, 500, 2):
    attack += frame(HEADERS, END_STREAM_AND_HEADERS, stream, request)

held = []
try:
    for _ in range(200):
        connection = context.wrap_socket(socket.create_connection((address, 443), 120), server_hostname=name)
        held.append(connection)
        connection.sendall(attack)
except (ConnectionError, ssl.SSLError):
    pass
assert len(held) == 5, f"{len(held)} connections got HTTP/2"
