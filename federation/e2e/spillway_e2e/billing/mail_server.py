"""`mail_server.py DIR SCHEME PORT` runs aiosmtpd with TLS and a login, and stores mail in DIR/mail.

It refuses a recipient while DIR has a file of that name.
"""

import asyncio
import mailbox
import ssl
import sys
from pathlib import Path
from typing import Any

from aiosmtpd.smtp import SMTP, AuthResult


class Handler:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.mail = mailbox.Maildir(directory / "mail")

    def authenticate(self, *arguments: Any) -> Any:
        return AuthResult(success=arguments[-1].password == (self.directory / "password").read_bytes(), handled=False)

    async def handle_RCPT(self, _server: Any, _session: Any, envelope: Any, address: str, _options: Any) -> str:
        if (self.directory / address).exists():
            return "550 no such mailbox"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, _server: Any, _session: Any, envelope: Any) -> str:
        self.mail.add(f"Delivered-To: {' '.join(envelope.rcpt_tos)}\r\n".encode() + envelope.content)
        # A kill is likely to come between a mail and its acknowledgement.
        await asyncio.sleep(0.05)
        return "250 OK"


async def serve(directory: Path, scheme: str, port: int) -> None:
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(directory / "mail.crt", directory / "mail.key")
    handler = Handler(directory)
    options: dict[str, Any] = {"hostname": "localhost", "authenticator": handler.authenticate, "auth_required": True}
    options |= {"tls_context": tls, "require_starttls": True} if scheme == "smtp" else {"auth_require_tls": False}
    server = await asyncio.get_running_loop().create_server(
        lambda: SMTP(handler, **options), "127.0.0.1", port, ssl=tls if scheme == "smtps" else None
    )
    print("listening", flush=True)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(serve(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3])))
