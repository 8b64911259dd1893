"""Lets VaultDB and etcd hash as on a processor without SHA instructions."""

import shutil
import struct
import subprocess
from pathlib import Path

import checks
import clusters

GO_SETTINGS = {"GODEBUG": "cpu.sha=off"}
# The crate ring has no such setting. Its first function uses the instructions, and its second runs on any x86-64 processor.
WITH_INSTRUCTIONS = "_sha256_block_data_order_hw"
WITHOUT_INSTRUCTIONS = "_sha256_block_data_order_ssse3"
JUMP = struct.Struct("<Bi")
JUMP_OPCODE = 0xE9


def are_present() -> bool:
    return "sha_ni" in Path("/proc/cpuinfo").read_text().split()


def copy_of(binary: str, copy: str) -> str:
    """Returns a copy of vaultdb in which the function with the instructions jumps to the one without them."""
    symbols = [line.split() for line in output("nm", binary).splitlines()]

    def address(suffix: str) -> int:
        found = [int(fields[0], 16) for fields in symbols if fields[-1].endswith(suffix)]
        if len(found) != 1:
            raise checks.Failed(f"{binary} has {len(found)} symbols that end with {suffix}, instead of one")
        return found[0]

    source = address(WITH_INSTRUCTIONS)
    code = next(line.split() for line in output("objdump", "--section-headers", binary).splitlines() if " .text " in line)
    # objdump prints the address of the section in its fourth column, and the offset in the file in its sixth.
    code_address = int(code[3], 16)
    code_offset = int(code[5], 16)
    shutil.copy(binary, copy)
    with open(copy, "r+b") as file:
        file.seek(source - code_address + code_offset)
        # The target of a jump is relative to the end of the instruction.
        file.write(JUMP.pack(JUMP_OPCODE, address(WITHOUT_INSTRUCTIONS) - source - JUMP.size))
    return copy


def output(*command: str) -> str:
    return subprocess.run(command, capture_output=True, text=True, timeout=clusters.START_SECONDS_MAX, check=True).stdout
