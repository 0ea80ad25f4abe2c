"""Reads a security directory, which holds the trusted CAs and the client's token or certificate.

| file | contents |
|---|---|
| `ca.crt` | the CAs that verify nodes; defaults to the system's CAs |
| `token` | the client's access token |
| `tls.crt`, `tls.key` | the client certificate, presented if there is no token |
| `present-certificate` | if it exists, the certificate also accompanies a token |

`kvstore cert create` creates such directories. Error messages never include the contents of a key or token.
"""

import binascii
import codecs
import ipaddress
import os
import re
import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

import grpc

from kvstore._arguments import wrong_type
from kvstore._clock import monotonic, wall_time

VARIABLE = "KVSTORE_SECURITY_DIR"
CA, CERTIFICATE, KEY, TOKEN = "ca.crt", "tls.crt", "tls.key", "token"
PRESENT = "present-certificate"
#: The maximum size of a file in the directory.
FILE_BYTES_MAX = 1 << 20
#: Seconds for which a token is cached before its file is read again.
TOKEN_KEPT_SECONDS = 1.0
#: Seconds after which a call checks for renewed certificates.
CERTIFICATES_KEPT_SECONDS = 0.5

_BEGIN, _END = "-----BEGIN CERTIFICATE-----", "-----END CERTIFICATE-----"
#: A `#` at the start of a line or after whitespace, and the rest of that line.
_COMMENT = re.compile(rb"(?<!\S)#.*")


class TlsFiles(NamedTuple):
    """The contents of the PEM files. A missing or unused file is `None`."""

    authorities: bytes | None
    key: bytes | None
    certificate: bytes | None

    def __repr__(self) -> str:
        return "TlsFiles"  # Omits the private key.


class Security:
    """A client's security directory."""

    def __init__(self, directory: Path, *, clock: Callable[[], float] = monotonic) -> None:
        self.directory = directory
        self._clock = clock
        if not directory.is_dir():
            raise ValueError(f"security: {directory} is not a directory; create it with kvstore cert create")
        #: The token, or an empty text.
        self._token = self._read_token()
        self._read_at = clock()
        self._files = self._read_files()
        self._files_read_at = clock()
        self._check(self._files)

    def __repr__(self) -> str:
        return f"Security({str(self.directory)!r})"

    def token(self) -> str:
        """Returns the token, or an empty string. If a new token file is invalid, the old token stays in use."""
        if self._clock() - self._read_at >= TOKEN_KEPT_SECONDS:
            self._read_at = self._clock()
            # The file may be partly written. It will be read again soon.
            with suppress(ValueError):
                self._token = self._read_token() or self._token
        return self._token

    def credentials(self, root_certificates: bytes | None = None) -> grpc.ChannelCredentials:
        """Returns the credentials for a new channel. If new files are invalid, the old ones stay in use."""
        self._reload()
        authorities, key, certificate = self._files
        return grpc.ssl_channel_credentials(root_certificates or authorities, key, certificate)

    def files(self) -> TlsFiles:
        """Returns the last valid files, which it reloads if they were not read recently."""
        if self._clock() - self._files_read_at >= CERTIFICATES_KEPT_SECONDS:
            self._reload()
        return self._files

    def expiry(self) -> str | None:
        """Returns a message that names the certificate's file if the certificate in use has expired."""
        certificate = self._files.certificate
        if certificate is None or (end := validity_of(certificate)[1]) >= _now():
            return None
        return (
            f"{self.directory / CERTIFICATE} expired at {end:%Y-%m-%dT%H:%M:%SZ}; replace it and tls.key with a valid"
            " pair, for example from kvstore cert create --renew"
        )

    def _reload(self) -> None:
        # The files may be half copied.
        with suppress(ValueError, OSError):
            files = self._read_files()
            if files != self._files:
                self._check(files)
                # The ssl module checks the pair on disk, which may have changed since it was read.
                if self._may_adopt(files) and files == self._read_files():
                    self._files = files

        # Set last, so that a concurrent call reloads too instead of using a certificate that may have expired.
        self._files_read_at = self._clock()

    def _may_adopt(self, files: TlsFiles) -> bool:
        # Files can be missing while they are replaced, which must not select the system's CAs or the anonymous user.
        if files.authorities is None and self._files.authorities is not None:
            return False
        if self._files.certificate is None:
            return True
        if files.certificate is None:
            return bool(self._token)

        # A valid certificate stays until its successor is valid.
        return validity_of(files.certificate)[0] <= _now() or self.expiry() is not None

    def _read_files(self) -> TlsFiles:
        is_required = self._read(PRESENT) is not None
        if self._token and not is_required:
            return TlsFiles(self._read(CA), None, None)

        files = TlsFiles(self._read(CA), self._read(KEY), self._read(CERTIFICATE))
        if is_required and files.certificate is None:
            raise self._unfit(CERTIFICATE, f"is missing, but {PRESENT} exists")
        return files

    def _check(self, files: TlsFiles) -> None:
        authorities, key, certificate = files
        if authorities is not None:
            self._check_certificates(CA, authorities)
        if certificate is None and key is None:
            return
        if key is None:
            raise self._unfit(KEY, "is missing, but tls.crt exists")
        if certificate is None:
            raise self._unfit(CERTIFICATE, "is missing, but tls.key exists")
        end = self._check_certificates(CERTIFICATE, certificate)
        self._check_key(key)
        if end < _now():
            raise self._unfit(CERTIFICATE, f"expired on {end:%Y-%m-%d}; renew it with kvstore cert create --renew")

    def _check_certificates(self, name: str, pem: bytes) -> datetime:
        """Checks that the file `name` contains certificates. Returns the expiry time of the first."""
        if _END not in pem.decode("ascii", "replace").partition(_BEGIN)[2]:
            raise self._unfit(name, "contains no PEM certificate")
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=pem.decode("ascii", "ignore"))
            return validity_of(pem)[1]
        except ssl.SSLError, ValueError, IndexError:
            raise self._unfit(name, "contains a malformed certificate") from None

    def _check_key(self, key: bytes) -> None:
        if b"PRIVATE KEY-----" not in key:
            raise self._unfit(KEY, "contains no PEM private key")
        if b"ENCRYPTED" in key:
            raise self._unfit(KEY, "is encrypted; the client requires a key without a password")
        try:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.load_cert_chain(self.directory / CERTIFICATE, self.directory / KEY, password="")
        except ssl.SSLError as error:
            fits = error.reason != "KEY_VALUES_MISMATCH"
            why = "contains a malformed key" if fits else "does not belong to the certificate in tls.crt"
            raise self._unfit(KEY, why) from None

    def _read_token(self) -> str:
        content = self._read(TOKEN) or b""
        token = _COMMENT.sub(b"", content).strip()

        if not token and b"#" in content:
            raise self._unfit(TOKEN, "has only comments; a secret must not start with #")
        if not all(0x21 <= byte <= 0x7E for byte in token):
            raise self._unfit(TOKEN, "must contain exactly one token")
        return token.decode("ascii")

    def _read(self, name: str) -> bytes | None:
        """Returns the content of a file without byte order marks; `None` if the directory has no such entry."""
        path = self.directory / name
        try:
            with path.open("rb") as file:
                content = file.read(FILE_BYTES_MAX + 1)
        except FileNotFoundError:
            if path.is_symlink():
                raise self._unfit(name, "is a link whose target is missing") from None
            return None
        except OSError as error:
            raise self._unfit(name, f"cannot be read: {error.strerror}") from error

        if len(content) > FILE_BYTES_MAX:
            raise self._unfit(name, f"has more than {FILE_BYTES_MAX} bytes")
        if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
            raise self._unfit(name, "is encoded in UTF-16; save it as UTF-8")
        return content.replace(codecs.BOM_UTF8, b"")

    def _unfit(self, name: str, why: str) -> ValueError:
        return ValueError(f"security: {self.directory / name} {why}")


#: Passed as `security` to ignore the environment's directory.
NO_DIRECTORY = object()


def security_of(given: object) -> Security | None:
    """Opens the directory `given`, or else that of the environment, if there is one."""
    if given is None:
        given = os.environ.get(VARIABLE) or None
    if given is None or given is NO_DIRECTORY:
        return None
    if not isinstance(given, (str, os.PathLike)):
        raise wrong_type("security", "the path of a directory", given)
    return Security(Path(given))


def is_private(address: str, secure: bool) -> bool:
    """True if traffic to `address` is safe from eavesdropping: it uses TLS or loopback."""
    host = urlsplit(f"//{address}").hostname or ""
    try:
        return secure or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def check_private(addresses: Sequence[tuple[str, bool]]) -> None:
    """Rejects endpoints to which requests would cross the network in plaintext."""
    for address, secure in addresses:
        if not is_private(address, secure):
            raise ValueError(
                "the client has a security directory or root_certificates, but its requests would be sent"
                f" unencrypted to http://{address}; use https://{address}"
            )


def validity_of(pem: bytes) -> tuple[datetime, datetime]:
    """Returns the start and the expiry time of the first certificate (RFC 5280, section 4.1)."""
    der = binascii.a2b_base64(pem.decode("ascii", "replace").partition(_BEGIN)[2].partition(_END)[0])

    def content(at: int) -> tuple[int, int]:
        """Returns the start and end offsets of the content of the DER element at `at`."""
        length, begin = der[at + 1], at + 2
        if length >= 0x80:
            begin += length - 0x80
            length = int.from_bytes(der[at + 2 : begin], "big")
        return begin, begin + length

    at = content(content(0)[0])[0]
    # The version may be absent. Serial number, algorithm and issuer come before the times.
    for _ in range(4 if der[at] == 0xA0 else 3):
        at = content(at)[1]
    start = content(content(at)[0])
    end = content(start[1])
    return _time_of(der[slice(*start)]), _time_of(der[slice(*end)])


def _now() -> datetime:
    return datetime.fromtimestamp(wall_time(), UTC)


def _time_of(encoded: bytes) -> datetime:
    text = encoded.decode("ascii")
    if len(text) == len("YYMMDDHHMMSSZ"):
        text = ("19" if text >= "50" else "20") + text
    return datetime.strptime(text, "%Y%m%d%H%M%SZ").replace(tzinfo=UTC)
