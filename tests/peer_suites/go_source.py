"""Rules that edit Go source. They rely on gofmt's layout, in which only top-level declarations begin in the first column."""

import re
from collections.abc import Callable, Iterable

Rule = Callable[[str], str]

DECLARATION = re.compile(r"^(?:func|type|var|const) (?:.*[^{(,\n]\n|(?s:.*?)^[})]\n)", re.MULTILINE)
NAME = re.compile(r"\w+ (?:\(\w* ?\*?(\w+)\) )?(\w*)")
IMPORT = re.compile(r'^\t(?:(\w+) )?"([\w./-]+)"\n', re.MULTILINE)


class Mismatch(Exception):
    """The source is not what a rule was written for."""


def name_of(declaration: str) -> str:
    """Methods are named TYPE.METHOD. A group of variables or constants has the empty name."""
    return ".".join(filter(None, NAME.findall(declaration)[0]))


def replace(pattern: str, replacement: str) -> Rule:
    def rule(source: str) -> str:
        edited, count = re.subn(pattern, replacement, source)
        if count == 0:
            raise Mismatch(f"nothing matches {pattern}")
        return edited

    return rule


def inside(name: str, rule: Rule) -> Rule:
    return lambda source: DECLARATION.sub(lambda found: rule(found[0]) if name_of(found[0]) == name else found[0], source)


def drop(names: str) -> Rule:
    """Removes the declarations whose whole name matches."""
    return lambda source: filtered(source, lambda name: not re.fullmatch(names, name))


def keep(names: str) -> Rule:
    return lambda source: filtered(source, lambda name: bool(re.fullmatch(names, name)))


def filtered(source: str, is_kept: Callable[[str], bool]) -> str:
    """What is removed leaves empty lines, so that failures name the lines of the original file."""
    source = DECLARATION.sub(lambda found: found[0] if is_kept(name_of(found[0])) else "\n" * found[0].count("\n"), source)
    code = re.sub(r"(?m)^\s*//.*", "", IMPORT.sub("", source))

    def if_used(found: re.Match[str]) -> str:
        package = found[1] or re.sub(r"/(v\d+)$", r"\1", found[2]).rpartition("/")[2]
        return found[0] if package == "_" or re.search(rf"(?<![\w.]){package}\.[A-Z]", code) else "\n"

    return IMPORT.sub(if_used, source)


def users_of(names: set[str], sources: Iterable[str]) -> set[str]:
    """The declarations that mention one of the names, directly or through others."""
    words = {name_of(text): set(re.findall(r"\w+", text)) for source in sources for text in DECLARATION.findall(source)}
    found = set(names)
    while more := {name for name, used in words.items() if name not in found and used & found}:
        found |= more
    return found
