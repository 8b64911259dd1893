"""The token of a client, and where a new one comes from when the cluster refuses it."""

import codecs
import json
import os

from ._types import NotApplied

# Space, and a byte order mark, also one that was read as Windows-1252.
_PADDING = " \t\r\n\v\f\xa0\ufeff\xef\xbb\xbf"
_FILE_BYTES_MAX = 4 << 20


class Login:
    """Threads share it without a lock. At worst, several of them fetch a token at once."""

    def __init__(self, token: str | None, token_file: str | None, user: str | None, password: str | None) -> None:
        if sum(map(bool, (token, token_file, user))) > 1 or (user is None) != (password is None):
            raise ValueError("give only one of token, token_file, and user with password")
        self._file = token_file
        # The body of the request that signs in.
        self.sign_in = json.dumps({"name": user, "password": password}).encode() if user else None
        self.token = _read_token(token_file) if token_file else _checked(token or "")
        self.was_accepted = False

    @property
    def is_renewable(self) -> bool:
        return bool(self._file or self.sign_in)

    @property
    def awaits_renewal(self) -> bool:
        """Whether a refusal may end by itself. A token is often revoked a moment before its file is written again."""
        return bool(self._file) and self.was_accepted

    def read_again(self) -> None:
        try:
            self.token = _read_token(self._file) if self._file else ""
        except (OSError, ValueError) as error:
            raise NotApplied(f"{self._file}: {error}", "unauthenticated") from None


def _read_text(path: str) -> str:
    """Reads a small file as editors and shells save it."""
    with open(path if os.path.exists(path) else os.path.expanduser(path), "rb") as file:
        data = file.read(_FILE_BYTES_MAX)
    return data.decode("utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig", "replace")


def _read_token(path: str) -> str:
    token = _checked("\n".join(line for line in _read_text(path).splitlines() if not line.lstrip().startswith("#")))
    if not token:
        raise ValueError("the file has no token: save the output of `vaultdb token create` in it")
    return token


def _checked(token: str) -> str:
    token = token.strip().strip(_PADDING)
    if not all("!" <= character <= "~" for character in token):
        raise ValueError("the token has several lines, a space, or a character that is not ASCII: give only the token")
    return token
