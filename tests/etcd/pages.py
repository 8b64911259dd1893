"""Reads the examples in a page of the documentation."""

import re


def sections(page):
    """Those with commands, by title."""
    return {part.partition("\n")[0]: part for part in re.split(r"\n##+ ", page.read_text()) if "```bash" in part}


def code(section, language, replacements):
    text = "".join(re.findall(rf"```{language}\n(.*?)```", section, re.DOTALL))
    return re.sub("|".join(map(re.escape, replacements)), lambda found: replacements[found[0]], text)


def commands(section, replacements):
    """Each with the lines that it prints according to the page."""
    found = re.findall(r"(.+)\n((?:# => .*\n)*)", code(section, "bash", replacements).replace("\\\n", ""))
    return [(command, printed.replace("# => ", "").splitlines()) for command, printed in found]
